//! A table with literal keys has one naming in all interfaces, and keeps it.

use crate::backup::world::{World, memory, named};
use crate::harness::{RedisClient, eventually, http, must};
use serde_json::{Value, json};
use undb_sdk::{ErrorCode, Key, ScanOptions, Table, TableOptions};

const CART: &str = "user:{42}:cart";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_interfaces_address_the_same_records() {
    let world = World::start().await;
    let flags = "--literal-keys --split-keys m --replicas 1 --store-cluster default --ttl 2d --quota 1Gi --changes 1h";
    run(&world, &format!("create table shop {flags}"));
    let spec = world.object("shop").await.expect("a table")["spec"].take();
    let settings =
        ["/literalKeys", "/replication/factor", "/ttlSeconds", "/quota/bytes", "/changes/retentionSeconds"];
    assert_eq!(json!(settings.map(|path| spec.pointer(path))), json!([true, 1, 172_800, "1Gi", 3600]));
    let open = async || world.client.table("shop").await.map_err(|error| error.to_string());
    let shop = eventually("a route", open).await;
    let redis = must(RedisClient::connect(&world.dev.resp, "shop").await);

    each_client_writes_one_record(&world, &shop, &redis).await;
    a_transaction_on_one_tag_spans_shards(&shop, &redis).await;
    assert_eq!(run(&world, "kv del --table shop --prefix user:"), "2 deleted");
    assert_eq!(names(&shop).await, ["invoice:{user:42}", "log:{42}"]);
    the_naming_cannot_change_and_is_restored(&world, spec).await;

    let tagged = must(RedisClient::connect(&world.dev.resp, "default").await);
    must(tagged.run("HSET cart:{7} apples 3").await);
    an_import_converts_tagged_keys(&world).await;
    an_import_converts_back_and_rejects_a_second_form(&world).await;
    an_existing_table_must_have_the_requested_naming(&world).await;
    the_console_selects_by_name(&world, &tagged).await;
}

fn run(world: &World, command: &str) -> String {
    world.dev.good(&command.split(' ').collect::<Vec<_>>()).trim().to_owned()
}

/// Returns the stored hash keys of a table.
async fn names(table: &Table) -> Vec<String> {
    let (mut scan, mut names) = (table.scan(ScanOptions::all()).expect("a scan"), Vec::new());
    while let Some((key, _)) = scan.next().await.expect("a page") {
        names.push(String::from_utf8_lossy(&key.hash).into_owned());
    }
    names
}

async fn each_client_writes_one_record(world: &World, shop: &Table, redis: &RedisClient) {
    let path = "/v1/tables/shop/kv/user:%7B42%7D:cart";
    let assert_all_read = async |value: &str| {
        assert_eq!(run(world, &format!("kv get --table shop {CART}")), value);
        for table in [shop.clone(), shop.tagged()] {
            assert_eq!(table.get(CART).await.expect("read").expect("a record").value, value);
        }
        assert_eq!(must(redis.query::<String>(&format!("GET {CART}")).await), value);
        assert_eq!(must(http(&world.dev.http, &format!("GET {path}"), "").await), value);
        assert_eq!(names(shop).await, [CART]);
    };
    run(world, &format!("kv put --table shop {CART} 1"));
    assert_all_read("1").await;
    shop.put(CART, "2").await.expect("written");
    assert_all_read("2").await;
    must(redis.run(&format!("SET {CART} 3")).await);
    assert_all_read("3").await;
    must(http(&world.dev.http, &format!("PUT {path}"), "4").await);
    assert_all_read("4").await;
    let file = world.dir.path().join("carts.csv");
    std::fs::write(&file, format!("name,items\n{CART},5\n")).expect("written");
    let file = file.display().to_string();
    world.dev.good(&["import", "--table", "shop", &file, "--key", "name", "--value", "items"]);
    assert_all_read("5").await;
}

async fn a_transaction_on_one_tag_spans_shards(shop: &Table, redis: &RedisClient) {
    assert!(!shop.same_shard(&Key::from("log:{42}"), &Key::from(CART)));
    let commands = ["INCR user:{42}:cart", "SET log:{42} paid", "SET invoice:{user:42} 6", "SET user:1 Ada"];
    must(redis.transaction(&commands.map(String::from)).await);
    assert_eq!(must(redis.query::<Vec<String>>("MGET log:{42} user:{42}:cart").await), ["paid", "6"]);
}

async fn the_naming_cannot_change_and_is_restored(world: &World, mut spec: Value) {
    let default_spec = world.object("default").await.expect("a table")["spec"].take();
    for (name, mut spec, wanted) in [("shop", spec.clone(), false), ("default", default_spec, true)] {
        spec["literalKeys"] = wanted.into();
        let table = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name}, "spec": spec});
        let refused = world.client.admin().apply(table.to_string(), false).await.expect_err("immutable");
        assert_eq!(refused.code(), ErrorCode::InvalidArgument);
        assert!(refused.to_string().contains("spec.literalKeys: cannot be changed"), "{refused}");
    }
    // The spec is then like that of a table of the first release, or of one that was recovered from the stores.
    spec.as_object_mut().expect("an object").remove("literalKeys");
    world.apply(json!({"name": "shop"}), spec).await;
    assert!(run(world, "describe table shop").contains("literalKeys: true"));

    let place = memory().1;
    let backup = world.back_up(&place, "shop").await.expect("a backup");
    world.restore(&place, &backup.id, &named("copy")).await.expect("restored");
    assert_eq!(world.object("copy").await.expect("a table")["spec"]["literalKeys"], true);
    let copy = must(RedisClient::connect(&world.dev.resp, "copy").await);
    assert_eq!(must(copy.query::<String>("GET log:{42}").await), "paid");
}

async fn an_import_converts_tagged_keys(world: &World) {
    let options = TableOptions::new().literal_keys().replicas(1);
    let converted = world.client.create_table("converted", options).await.expect("created");
    let file = world.dir.path().join("default.jsonl").display().to_string();
    world.dev.good(&["export", &file]);
    world.dev.good(&["import", "--table", "converted", &file]);
    assert_eq!(names(&converted).await, ["cart:{7}"]);
    let redis = must(RedisClient::connect(&world.dev.resp, "converted").await);
    assert_eq!(must(redis.query::<String>("HGET cart:{7} apples").await), "3");
}

async fn an_import_converts_back_and_rejects_a_second_form(world: &World) {
    let path = |name: &str| world.dir.path().join(name).display().to_string();
    let ordinary =
        world.client.create_table("ordinary", TableOptions::new().replicas(1)).await.expect("created");
    let redis = must(RedisClient::connect(&world.dev.resp, "ordinary").await);
    for file in ["converted.jsonl", "converted.csv"].map(path) {
        must(redis.run("DEL cart:{7}").await);
        world.dev.good(&["export", "--table", "converted", &file]);
        world.dev.good(&["import", "--table", "ordinary", &file]);
        assert_eq!(must(redis.query::<String>("HGET cart:{7} apples").await), "3", "{file}");
    }

    // The tag `7` sorts before the literal keys, and the tag `z` after them.
    must(redis.run("HSET cart:{z} pears 4").await);
    for name in ["cart:{7}", "cart:{z}"] {
        ordinary.put(name, "literal").await.expect("written");
    }
    let file = path("ordinary.jsonl");
    world.dev.good(&["export", "--table", "ordinary", &file]);
    let ran = world.dev.run(&["import", "--table", "converted", &file]);
    assert!(ran.code == 10 && ran.says("2 rows rejected") && ran.says("`cart:{7}`"), "{}", ran.stderr);
    let converted = must(RedisClient::connect(&world.dev.resp, "converted").await);
    assert_eq!(must(converted.query::<String>("HGET cart:{7} apples").await), "3");
    assert_eq!(must(converted.query::<String>("GET cart:{z}").await), "literal");
}

async fn an_existing_table_must_have_the_requested_naming(world: &World) {
    assert_eq!(
        run(world, "create table converted --literal-keys --if-not-exists --no-wait"),
        "table/converted exists"
    );
    let ran = world.dev.run(&["create", "table", "ordinary", "--literal-keys", "--if-not-exists"]);
    assert!(ran.code == 7 && ran.says("exists without literal keys"), "{}", ran.stderr);
    let options = TableOptions::new().literal_keys().if_not_exists();
    let created = world.client.create_table("ordinary", options).await;
    assert_eq!(created.map(drop).map_err(|error| error.code()), Err(ErrorCode::AlreadyExists));
}

/// The table `default` stores keys under their tags. The matches fill more than one page.
async fn the_console_selects_by_name(world: &World, redis: &RedisClient) {
    let mut expected: Vec<String> = (10..70).map(|n| format!("user:{{{n}}}")).collect();
    expected.insert(0, "user:1".into());
    must(redis.run(&format!("MSET {} v invoice:{{user:42}} v", expected.join(" v "))).await);
    run(world, "kv put user:{9}:literal v");
    expected.insert(1, "user:{9}:literal".into());

    let (mut shown, mut from) = (Vec::new(), String::new());
    loop {
        let request = format!("GET /keys?table=default&prefix=user:&format=json{from}");
        let read = async || http(&world.dev.console, &request, "").await.map_err(|error| error.to_string());
        let page: Value = eventually("a page of the console", read).await.parse().expect("JSON");
        let rows = page["keys"]["rows"].as_array().expect("rows");
        shown.extend(rows.iter().map(|row| row["key"].as_str().expect("a key").to_owned()));
        let Some(next) = page["keys"]["next"].as_str() else { break };
        from = next.bytes().fold("&from=".to_owned(), |text, byte| format!("{text}%{byte:02x}"));
    }
    assert_eq!(shown, expected);
}
