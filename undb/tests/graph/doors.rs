//! The graph proxy by its two protocols. What real drivers make of it is tried by `e2e/run graph-drivers`.

pub mod client;
mod greedy;
mod isolation;
mod large;
mod limits;
mod outage;
mod recreated;
mod temporal;

use super::world;
use crate::harness::roles::Roles;
use crate::harness::{Dev, Ran, undb, until};
use boltr::message::ClientMessage;
use client::{Bolt, dict, encoded, post};
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

const JSON: &str = "content-type: application/json\r\n";
/// Computes for days, and holds little.
const ENDLESS: &str = "WITH range(1, 3000) AS r UNWIND r AS a UNWIND r AS b UNWIND r AS c UNWIND r AS d WITH d WHERE a + b + c + d < 0 RETURN d";

fn make_table(name: &str) {
    tokio::runtime::Runtime::new().expect("a runtime").block_on(world::table(name, 2));
}

fn open(table: &str) -> Bolt {
    Bolt::log_in(&world::dev().bolt, "anybody", "anything", table).expect("it is open")
}

#[test]
fn a_transaction_is_seen_by_others_only_after_its_commit() {
    // That of `undb dev`, which it makes now.
    let (mut bolt, mut other) = (open("neo4j"), open(""));
    const COUNT: &str = "MATCH (n:Door) RETURN count(n)";
    let ends = [ClientMessage::Rollback, ClientMessage::Reset, ClientMessage::Commit];
    for (end, left) in ends.into_iter().zip([0, 0, 2]) {
        bolt.begin();
        bolt.run("CREATE (:Door)-[:TO]->(:Door)").expect("written");
        assert_eq!((bolt.int(COUNT), other.int(COUNT)), (2, 0));
        bolt.ask(end).expect("ended");
        assert_eq!(other.int(COUNT), left);
    }
    bolt.begin();
    bolt.run("CREATE (:Door)").expect("written");
    bolt.refused("CREATE (:Door) WITH 0 AS zero RETURN 1 / zero", "ArithmeticError");

    bolt.extra.insert("tx_timeout".into(), 1.into());
    bolt.begin();
    until("the timeout passes", || {
        bolt.run("CREATE (:Door)").is_err_and(|why| why.contains("TransactionTimedOut"))
    });
    assert_eq!(bolt.ask(ClientMessage::Commit).err().as_deref(), Some("IGNORED"));
    assert_eq!(other.int(COUNT), 2);
}

#[test]
fn huge_queries_end_by_budget_reset_or_hanging_up_and_the_proxy_goes_on() {
    make_table("doors-huge");
    // Time for a day, so that only a RESET ends a query; and little memory.
    let mut roles = Roles::new();
    let [bolt_at, http, admin] =
        [(); 3].map(|()| undb_runtime::listen::unused_address().expect("a port").to_string());
    let head = format!("bolt = {bolt_at:?}\nhttp = {http:?}\nendpoints = [{:?}]\n", world::dev().api);
    roles.write(
        "graph.toml",
        &(head + "tables = [\"doors-huge\"]\nmemory_bytes = 33554432\n[budget]\ntime_ms = 86400000\n"),
    );
    roles.start_with("graph", &[("UNDB_ADMIN", &admin)]);
    until("it listens", || std::net::TcpStream::connect(&bolt_at).is_ok());
    let connect = || Bolt::log_in(&bolt_at, "", "", "").expect("it is open");
    let mut bolt = connect();
    bolt.run("UNWIND range(1, 12) AS i CREATE (n) WITH collect(n) AS ns UNWIND ns AS a UNWIND ns AS b CREATE (a)-[:TO]->(b)").expect("a clique");
    const PATHS: &str = "MATCH p = ()-[*]->() RETURN count(p)";
    let cases = [
        ("edges", 50, PATHS, "edges"),
        ("bytes", 1 << 20, "UNWIND range(1, 1000) AS a UNWIND range(1, 1000) AS b RETURN a, b", "bytes"),
        ("time_ms", 200, ENDLESS, "time"),
    ];
    for (name, most, query, limit) in cases {
        bolt.extra = dict([("tx_metadata", dict([(&format!("undb.{name}"), most.into())]).into())]);
        bolt.refused(query, &format!("budget of {limit}"));
        let (status, answer) = post(
            &http,
            "doors-huge/cypher",
            JSON,
            &json!({"query": query, "budget": {name: most}}).to_string(),
        );
        assert!(status == 422 && answer["code"] == "BUDGET_SPENT", "{answer}");
    }
    bolt.extra =
        dict([("tx_metadata", dict([("undb.edges", 50.into()), ("undb.partial", true.into())]).into())]);
    bolt.refused("MATCH ()-[e]->() DELETE e", "budget of edges");

    bolt.extra.clear();
    let mut gone = connect();
    for client in [&mut bolt, &mut gone] {
        client.send(client.statement(ENDLESS));
        client.send(ClientMessage::pull_all());
    }
    let running = |count| format!("undb_graph_queries_running {count}\n");
    until("both run", || client::metrics(&admin).contains(&running(2)));
    drop(gone);
    bolt.send(ClientMessage::Reset);
    assert_eq!([(); 3].map(|()| bolt.answer().err()), [Some("IGNORED".into()), Some("IGNORED".into()), None]);
    until("both have ended", || client::metrics(&admin).contains(&running(0)));

    // Results that nobody fetches fill the room, and no more.
    bolt.begin();
    let large = ClientMessage::Run {
        query: "RETURN $x".into(),
        parameters: dict([("x", "x".repeat(1 << 20).into())]),
        extra: dict([]),
    };
    let failure = (0..20).find_map(|_| bolt.ask(large.clone()).err()).expect("20 MiB do not fit");
    assert!(failure.contains("TransientError"), "{failure}");
    assert_eq!(connect().int("MATCH ()-[e]->() RETURN count(e)"), 144);
}

#[test]
fn undb_cypher_prints_a_part_of_a_result_only_on_request() {
    make_table("doors-cli");
    let mut roles = Roles::new();
    let [bolt, http] = [(); 2].map(|()| undb_runtime::listen::unused_address().expect("a port").to_string());
    let head = format!("bolt = {bolt:?}\nhttp = {http:?}\nendpoints = [{:?}]\n", world::dev().api);
    roles.write("graph.toml", &(head + "tables = [\"doors-cli\"]\n[budget]\nedges = 2\n"));
    roles.start("graph");
    let cypher =
        |args: &[&str]| undb(&[&["cypher", "--graph-proxy", &http, "--table", "doors-cli"], args].concat());
    until("the proxy knows the table", || cypher(&["RETURN 1"]).code == 0);
    assert_eq!(cypher(&["CREATE (a) FOREACH (i IN range(1, 5) | CREATE (a)-[:TO]->())"]).code, 0);
    const ENDS: &str = "MATCH ()-->(b) RETURN id(b)";
    let refused = cypher(&[ENDS]);
    assert!(refused.code == 6 && refused.text().is_empty() && refused.says("--allow-partial"), "{refused}");
    let partial = cypher(&[ENDS, "--allow-partial"]);
    assert!(partial.code == 10 && partial.says("rows are missing"), "{partial}");
}

#[test]
fn hostile_bytes_get_a_failure_or_the_door() {
    make_table("doors-hostile");
    let run = |parameter: &[u8]| [&[0xB3, 0x10, 0x81, b'x', 0xA1, 0x81, b'p'], parameter, &[0xA0]].concat();
    let hostile = [
        (run(&[0x91; 100_000]), "Request.Invalid"),
        (run(&[[0x91; 100].as_slice(), &[0]].concat()), "ClientError"),
        (run(&[0xD6, 0xFF, 0xFF, 0xFF, 0xFF]), "values"),
        (run(&[[0xD6, 0, 0x20, 0, 0].as_slice(), &vec![0; 1 << 21]].concat()), "values"),
        (run(&[0xD2, 0xFF, 0xFF, 0xFF, 0xFF]), "Request.Invalid"),
        (run(&[0xB1, 0x74, 0xFF]), "a time of day must be"),
        (vec![0; 17 << 20], "16 MiB"),
        (encoded(&ClientMessage::pull_n(-7)), "n must be"),
        (encoded(&ClientMessage::Commit), "no transaction"),
    ];
    for (bytes, words) in &hostile {
        let mut bolt = open("doors-hostile");
        bolt.send_bytes(bytes);
        let why = bolt.answer().expect_err(words);
        assert!(why.contains(words), "{words}: {why}");
    }
    let mut stranger = Bolt::stranger(&world::dev().bolt);
    assert!(stranger.run("RETURN 1").is_err_and(|why| why.contains("HELLO")));
    assert_eq!(stranger.ask(ClientMessage::Reset).err().as_deref(), Some("CLOSED"));

    let (mut bolt, mut random) = (open("doors-hostile"), rand::rngs::StdRng::seed_from_u64(14));
    let parameters =
        dict([("p", vec![boltr::types::BoltValue::from(1.5), dict([("k", "text".into())]).into()].into())]);
    let good =
        encoded(&ClientMessage::Run { query: "RETURN $p".into(), parameters, extra: bolt.extra.clone() });
    for _ in 0..300 {
        let mut bytes = good.clone();
        for _ in 0..random.random_range(1..4) {
            bytes[random.random_range(2..good.len())] = random.random();
        }
        bolt.send_bytes(&bytes);
        assert!(
            !bolt.answer().is_err_and(|why| why == "CLOSED" || why.contains("DatabaseError")),
            "{bytes:?}"
        );
        bolt.ask(ClientMessage::Reset).expect("reset");
    }
    assert_eq!(bolt.int("RETURN 1"), 1);
}

#[test]
fn http_writes_and_answers_each_kind_of_question() {
    make_table("doors-http");
    let ask = |what: &str, body: Value| {
        post(&world::dev().graph_http, &format!("doors-http/{what}"), JSON, &body.to_string())
    };
    let good = |what: &str, body: Value| {
        let (status, answer) = ask(what, body);
        assert_eq!(status, 200, "{answer}");
        answer
    };
    let ada =
        json!({"id": "ada", "labels": ["Person"], "properties": {"born": 1815, "raw": {"$base64": "AP8="}}});
    let edge = |from: Value, to: i64, km: i64| json!({"from": from, "type": "TO", "rank": 0, "to": to, "properties": {"km": km}});
    let edges =
        [edge(json!("ada"), 1, 5), edge(json!("ada"), 2, 50), edge(json!(1), 3, 5), edge(json!(2), 4, 5)];
    good(
        "write",
        json!({"vertices": [ada, {"id": 1}, {"id": 2}, {"id": 3, "labels": ["End"]}, {"id": 4}], "edges": edges}),
    );

    assert_eq!(good("vertices", json!({"ids": ["ada", 9]}))["vertices"], json!([ada, null]));
    let near = json!({"from": "ada", "where": {"km": {"<": 10}}, "edge_properties": true});
    assert_eq!(good("neighbours", near)["edges"], json!([[edges[0]]]));
    let two = good("hops", json!({"from": "ada", "max": 2}));
    assert_eq!((&two["ids"], &two["partial"]), (&json!([3, 4]), &Value::Null));
    assert_eq!(
        good("hops", json!({"from": "ada", "max": 2, "ends": {"labels": ["End"]}}))["ids"],
        json!([3])
    );
    let hops = |returns: &str| ("hops", json!({"from": "ada", "max": 2, "return": returns}));
    let others = [
        ("cypher", json!({"query": "MATCH ()-->(b) RETURN id(b)"})),
        ("neighbours", json!({"from": "ada"})),
        ("path", json!({"from": 3, "to": 4, "direction": "both"})),
        ("subgraph", json!({"from": "ada", "max": 2})),
    ];
    for (what, mut body) in ["ids", "vertices", "edges", "paths"].map(hops).into_iter().chain(others) {
        body["budget"] = json!({"edges": 1});
        let (status, refusal) = ask(what, body.clone());
        assert!(status == 422 && refusal.to_string().contains("partial"), "{what} {body}: {refusal}");
        body["partial"] = true.into();
        assert_eq!(good(what, body)["partial"], "edges", "{what}");
    }
    let path = good("path", json!({"from": 3, "to": 4, "direction": "both"}));
    assert_eq!(path["paths"][0]["vertices"], json!([3, 1, "ada", 2, 4]));
    assert_eq!(good("subgraph", json!({"from": 1, "max": 1}))["edges"].as_array().map(Vec::len), Some(1));
    let cypher = good(
        "cypher",
        json!({"query": "MATCH (p:Person) WHERE p.born = $year RETURN p", "parameters": {"year": 1815}}),
    );
    assert_eq!((&cypher["columns"], &cypher["rows"]), (&json!(["p"]), &json!([[ada]])));

    assert_eq!(good("cypher", json!({"query": "CALL undb.repair()"}))["rows"], json!([[0, 0, 0]]));

    good("write", json!({"delete_vertices": [1]}));
    assert_eq!(good("hops", json!({"from": "ada", "min": 1, "max": 2}))["ids"], json!([2, 4]));
    let chain: Vec<Value> = (100..112).map(|id| edge(json!(id), id + 1, 1)).collect();
    good("write", json!({"edges": chain}));
    assert_eq!(
        good("path", json!({"from": 100, "to": 112}))["paths"][0]["edges"].as_array().map(Vec::len),
        Some(12)
    );
    let wrong = [
        ("hops", json!({"from": 1, "max": 1, "type": "TO"}), 400, "only budget, partial, from"),
        ("hops", json!({"from": 1.5, "max": 1}), 400, "whole number"),
        ("hops", json!({"from": 1, "max": 1, "budget": {"edges": u64::MAX}}), 400, "at most"),
        ("cypher", json!({"query": "CREATE ()", "read_only": true}), 400, "is read-only"),
        ("write", json!({"vertices": [{"id": 7}, {"id": 7, "labels": ["A"]}]}), 400, "7 is listed twice"),
        ("write", json!({"edges": [edge(json!(7), 8, 1), edge(json!(7), 8, 2)]}), 400, "its own rank"),
        ("vertices", json!({"ids": ["ada"], "budget": {"time_ms": 0}}), 422, "budget of time"),
        ("walk", json!({}), 404, "this proxy serves"),
    ];
    for (what, body, status, words) in wrong {
        let answer = ask(what, body);
        assert!(answer.0 == status && answer.1.to_string().contains(words), "{answer:?}");
    }
    let form = post(
        &world::dev().graph_http,
        "doors-http/cypher",
        "content-type: text/plain\r\n",
        r#"{"query": "CREATE ()"}"#,
    );
    assert_eq!(form.0, 400, "the form of a web page writes nothing");
}

#[test]
fn a_float_in_json_keeps_its_last_digit() {
    make_table("doors-floats");
    let floats = "[0.09725129186979431, 1295.1909755829881, 0.9999999999999999]";
    let body = format!(r#"{{"query": "RETURN $x = {floats}", "parameters": {{"x": {floats}}}}}"#);
    let (_, answer) = post(&world::dev().graph_http, "doors-floats/cypher", JSON, &body);
    assert_eq!(answer["rows"], json!([[true]]), "{answer}");
}

#[test]
fn a_request_that_writes_what_it_deletes_is_refused() {
    make_table("doors-both");
    let edge = json!({"from": 1, "type": "TO", "to": 2});
    for body in [
        json!({"edges": [edge], "delete_vertices": [2]}),
        json!({"edges": [edge], "delete_edges": [edge]}),
        json!({"vertices": [{"id": 1}], "delete_vertices": [1]}),
    ] {
        let (status, answer) = post(&world::dev().graph_http, "doors-both/write", JSON, &body.to_string());
        assert!(status == 400 && answer.to_string().contains("two requests"), "{body}: {answer}");
    }
}

fn policy(user: &str, rule: &str) -> String {
    let head = format!("apiVersion: undb.io/v1alpha1\nkind: AccessPolicy\nmetadata: {{name: {user}}}");
    format!(
        "---\n{head}\nspec: {{tenant: shop, subjects: [{{user: {user}}}], rules: [{{tables: [shop-graph], {rule}}}]}}\n"
    )
}

/// A cluster that requires tokens.
struct Shop {
    dev: Dev,
    admin_token_file: String,
    files: Roles,
}

impl Shop {
    fn start() -> Self {
        let files = Roles::new();
        let (clients, admins) =
            (files.write("clients", "token-of-clients"), files.write("admins", "token-of-admins"));
        let flags = ["--token-file", &clients, "--admin-token-file", &admins];
        let dev = Dev::start_at(files.file("data").as_ref(), ["127.0.0.1:0"; 3], &flags);
        Self { dev, admin_token_file: admins, files }
    }

    fn admin(&self, args: &[&str]) -> Ran {
        self.dev.run(&[args, &["--token-file", &self.admin_token_file]].concat())
    }

    /// Creates the tenant `shop`, its table `shop-graph`, and users with one rule each. Returns their tokens.
    fn add_users<const N: usize>(&self, rules: [(&str, &str); N]) -> [String; N] {
        let objects = "apiVersion: undb.io/v1alpha1\nkind: Tenant\nmetadata: {name: shop}\nspec: {tables: [shop-*]}\n---\n\
            apiVersion: undb.io/v1alpha1\nkind: Table\nmetadata: {name: shop-graph}\nspec: {partitioning: {type: hash, shards: 1}}\n";
        let objects = self.files.write(
            "shop.yaml",
            &rules.iter().fold(objects.to_owned(), |text, (user, rule)| text + &policy(user, rule)),
        );
        until("the level allows tenants", || self.admin(&["apply", "-f", &objects]).code == 0);
        rules.map(|(user, _)| self.add_user(user))
    }

    /// Returns the token of a new user.
    fn add_user(&self, user: &str) -> String {
        assert_eq!(self.admin(&["access", "add-user", user, "--tenant", "shop"]).code, 0);
        self.admin(&["access", "token", user, "--ttl", "1d"]).text().trim().to_owned()
    }
}

#[test]
fn a_warm_cache_answers_only_users_who_may_read_the_graph() {
    const QUERY: &str = "MATCH (n:Secret {name: 'a'}) RETURN n.code";
    let shop = Shop::start();
    let [owner, former] =
        shop.add_users([("owner", "allKeys: true, role: write"), ("former", "allKeys: true, role: read")]);
    let stranger = shop.add_user("stranger");
    let log_in = |token: &str| Bolt::log_in(&shop.dev.bolt, "neo4j", token, "shop-graph");
    until("the table is there", || log_in(&owner).and_then(|mut bolt| bolt.run(QUERY)).is_ok());
    let mut bolt = log_in(&owner).expect("a user");
    bolt.run("CREATE INDEX FOR (n:Secret) ON (n.name)").expect("it may");
    bolt.run("CREATE (:Secret {name: 'a', code: 7})").expect("it may");

    // With `cache_age_ms`, a hit sends nothing to a store, so only the proxy can refuse it.
    let budget = json!({"cache_age_ms": 3_600_000});
    let requests = [
        ("cypher", json!({"query": QUERY, "budget": budget})),
        ("vertices", json!({"ids": [1], "budget": budget})),
    ];
    let ask = |token: &str, (what, body): &(&str, Value)| {
        let headers = format!("{JSON}authorization: Bearer {token}\r\n");
        post(&shop.dev.graph_http, &format!("shop-graph/{what}"), &headers, &body.to_string())
    };
    let await_hit = |token: &str, request: &(&str, Value)| {
        until("an answer from the cache", || {
            let (status, answer) = ask(token, request);
            let statistics = &answer["statistics"];
            status == 200 && statistics["requests"] == 0 && statistics["cache_hits"].as_u64() > Some(0)
        });
    };
    let connect = |token: &str| {
        let mut bolt = log_in(token).expect("a user");
        bolt.extra.insert("tx_metadata".into(), dict([("undb.cache_age_ms", 3_600_000.into())]).into());
        bolt
    };
    let assert_refused = |token: &str, bolt: &mut Bolt| {
        for request in &requests {
            await_hit(&owner, request);
            let (status, answer) = ask(token, request);
            assert_eq!(status, 403, "{answer}");
        }
        bolt.refused(QUERY, "Security.Forbidden");
    };
    assert_refused(&stranger, &mut connect(&stranger));

    requests.iter().for_each(|request| await_hit(&former, request));
    let mut in_transaction = connect(&former);
    in_transaction.begin();
    assert_eq!(in_transaction.int(QUERY), 7);
    assert_eq!(shop.admin(&["delete", "accesspolicy", "former"]).code, 0);
    until("the proxy hears of it", || ask(&former, &requests[0]).0 == 403);
    assert_refused(&former, &mut in_transaction);
}

#[test]
fn a_user_has_its_rights_on_the_whole_graph_or_none_and_loses_them_within_a_transaction() {
    let shop = Shop::start();
    let (dev, admin) = (&shop.dev, |args: &[&str]| shop.admin(args));
    let tokens = shop.add_users([
        ("writer", "allKeys: true, role: write"),
        ("reader", "allKeys: true, role: read"),
        ("narrow", "prefixes: [a], role: write"),
    ]);
    let log_in = |name: &str, token: &str| Bolt::log_in(&dev.bolt, name, token, "shop-graph");
    for (name, token) in [("neo4j", ""), ("neo4j", "guessed"), ("writer", &tokens[1])] {
        assert!(log_in(name, token).is_err_and(|why| why.contains("Security.Unauthorized")), "{name}");
    }
    assert_eq!(
        log_in("writer", &tokens[1]).err(),
        log_in("writer", "guessed").err(),
        "no sign that it is valid"
    );
    until("the audit log has the wrong name", || {
        admin(&["access", "audit"]).text().contains("belongs to another user")
    });
    let [mut writer, mut reader, mut narrow] =
        tokens.each_ref().map(|token| log_in("neo4j", token).expect("a user"));
    const COUNT: &str = "MATCH (n) RETURN count(n)";
    until("the table is there", || {
        log_in("", "token-of-clients").and_then(|mut bolt| bolt.run(COUNT)).is_ok()
    });
    writer.run("CREATE ()").expect("it may");
    assert_eq!(reader.int(COUNT), 1);
    reader.refused("CREATE ()", "Security.Forbidden");
    reader.refused("CREATE INDEX FOR (n:A) ON (n.b)", "Security.Forbidden");
    narrow.refused(COUNT, "Security.Forbidden");
    reader.extra = dict([("db", "default".into())]);
    reader.refused(COUNT, "Security.Forbidden");
    let status = |token: &str, what: &str, body: &str| {
        post(
            &dev.graph_http,
            &format!("shop-graph/{what}"),
            &format!("{JSON}authorization: Bearer {token}\r\n"),
            body,
        )
        .0
    };
    let (read, write) = (r#"{"ids": [1]}"#, r#"{"vertices": [{"id": 1}]}"#);
    assert_eq!(
        ["guessed", &tokens[1], &tokens[2]].map(|token| status(token, "vertices", read)),
        [401, 200, 403]
    );
    assert_eq!(status(&tokens[1], "write", write), 403);

    writer.begin();
    writer.run("CREATE ()").expect("it still may");
    assert_eq!(admin(&["delete", "accesspolicy", "writer"]).code, 0);
    until("the proxy hears of it", || status(&tokens[0], "vertices", read) == 403);
    assert!(writer.ask(ClientMessage::Commit).is_err_and(|why| why.contains("Security.Forbidden")));
    assert_eq!(log_in("", "token-of-clients").expect("the cluster's").int(COUNT), 1);
}
