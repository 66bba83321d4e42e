//! Each user gets what its policy says and no more, on every way.

use super::clients::{enter, http, open, redis_cli, resolve, ticket};
use super::{BANK, SHOP, Stage, TOKENS, Users, expect, found};
use crate::case::Failure;
use crate::harness::binary;
use prost::Message;
use undb_access::{Signer, read_unverified, ticket_text};
use undb_proto::v1;
use undb_sdk::{BulkRecord, Error, ErrorCode, Key, ScanOptions, Span};
use undb_types::KeyRange;

const NOPERM: &str = "NOPERM this user has no permissions to access one of the keys used as arguments";

fn is_denied<T>(what: &str, outcome: Result<T, Error>) -> Result<(), Failure> {
    let error = outcome.err();
    let is_so = error.as_ref().is_some_and(|error| error.code() == ErrorCode::PermissionDenied);
    expect(is_so, &format!("{what} is not denied: {error:?}"))
}

pub(super) async fn by_sdk(stage: &Stage, users: &Users) -> Result<(), Failure> {
    let whole = open(&stage.options(&users.ada), SHOP).await.map_err(found)?;
    for key in ["cart:1", "price:1", "wage:1"] {
        whole.put(key, "7").await.map_err(found)?;
    }
    is_denied("the table of another tenant", open(&stage.options(&users.ada), BANK).await)?;
    is_denied(
        "a table that is not there, of another tenant",
        open(&stage.options(&users.bob), "shop-none").await,
    )?;

    let part = open(&stage.options(&users.till), SHOP).await.map_err(found)?;
    part.put("cart:2", "8").await.map_err(found)?;
    expect(part.get("price:1").await.map_err(found)?.is_some(), "a price is not read")?;
    expect(part.count(Span::Prefix("cart:".into())).await.map_err(found)? == 2, "two carts are not counted")?;
    is_denied("writing what may be read", part.put("price:1", "0").await)?;
    is_denied("reading outside the prefixes", part.get("wage:1").await)?;
    is_denied("a scan of all", part.scan(ScanOptions::all()).map_err(found)?.next().await)?;
    is_denied("deleting all", part.delete_range(Span::All).await)?;
    is_denied("an export of all", part.export(&KeyRange::all()).await)?;
    let mut export = whole.export(&KeyRange::all()).await.map_err(found)?;
    expect(export.next_page().await.map_err(found)?.is_some(), "an export by who may read all is empty")?;

    let accounts = open(&stage.options(&users.bob), BANK).await.map_err(found)?;
    let key = Key::new("account:1", "").encode(accounts.partitioning()).map_err(found)?;
    let mut loader = accounts.loader(&key).await.map_err(found)?;
    loader.add(BulkRecord { key, value: "9".into(), ..Default::default() }).await.map_err(found)?;
    loader.commit(None).await.map_err(found)?;
    expect(accounts.get("account:1").await.map_err(found)?.is_some(), "what a user has loaded is not there")?;

    let mut tool = tokio::process::Command::new(binary()?);
    tool.args(["kv", "get", "price:1", "--table", SHOP, "--endpoint", &stage.access])
        .env("UNDB_TOKEN", &users.till);
    let ran = tool.output().await.map_err(found)?;
    expect(ran.status.success() && ran.stdout.starts_with(b"7"), &format!("`undb kv get` as a user: {ran:?}"))
}

pub(super) async fn by_redis(stage: &Stage, users: &Users) -> Result<(), Failure> {
    let Users { ada, till, bob, .. } = users;
    let talk: &[(&str, &[&str])] = &[
        ("GET cart:1", &["NOAUTH"]),
        (&format!("AUTH ada {till}"), &["WRONGPASS"]),
        (&format!("AUTH undb.ada.{}", "0".repeat(64)), &["WRONGPASS"]),
        (&format!("AUTH till {till}"), &["OK"]),
        ("ACL WHOAMI", &["till"]),
        ("GET cart:1", &["NOPERM"]),
        (&format!("SELECT {BANK}"), &["NOPERM"]),
        (&format!("SELECT {SHOP}"), &["OK"]),
        ("GET price:1", &["7"]),
        ("HSET cart:3 apples 2", &["1"]),
        ("SET {cart:3}:note x", &[NOPERM]),
        ("SET cart:{wage:1} x", &["OK"]),
        ("INCR price:1", &[NOPERM]),
        ("MGET cart:1 wage:1", &[NOPERM]),
        ("MSET cart:4 x wage:4 x", &[NOPERM]),
        ("COPY {wage:1} {wage:1}:copy", &[NOPERM]),
        ("FLUSHDB", &[NOPERM]),
        ("FLUSHALL", &["NOPERM"]),
        ("KEYS *:1", &["cart:1", "price:1"]),
        ("MULTI", &["OK"]),
        ("SET price:1 0", &["QUEUED"]),
        ("EXEC", &[NOPERM]),
        ("WATCH price:1", &["OK"]),
        ("MULTI", &["OK"]),
        ("GET price:1", &["QUEUED"]),
        ("EXEC", &["7"]),
        (&format!("AUTH {bob}"), &["OK"]),
        ("GET price:1", &["NOPERM"]),
        (&format!("AUTH default {ada}"), &["OK"]),
        ("EXISTS cart:4 wage:4 wage:1", &["1"]),
        ("GET price:1", &["7"]),
        (&format!("AUTH {}", TOKENS.client), &["OK"]),
        ("ACL WHOAMI", &["default"]),
    ];
    let lines: String = talk.iter().map(|(line, _)| format!("{line}\n")).collect();
    let printed = redis_cli(&stage.resp, &lines).await.map_err(found)?;
    let wanted: Vec<&str> = talk.iter().flat_map(|(_, answers)| answers.iter().copied()).collect();
    let fits =
        printed.len() == wanted.len() && printed.iter().zip(&wanted).all(|(is, to)| is.starts_with(to));
    expect(fits, &format!("redis-cli printed {printed:#?}, not {wanted:#?}"))?;
    let hello = format!("HELLO 3 AUTH till {till}\nACL WHOAMI\n");
    let printed = redis_cli(&stage.resp, &hello).await.map_err(found)?;
    // redis-cli prints a map, which only RESP3 has, a pair a line.
    let is_in = printed.contains(&"proto 3".to_owned()) && printed.last().is_some_and(|last| last == "till");
    expect(is_in, &format!("HELLO 3 AUTH: {printed:?}"))
}

pub(super) async fn by_http(stage: &Stage, users: &Users) -> Result<(), Failure> {
    let wrong = format!("undb.till.{}", "0".repeat(64));
    for (token, method, path, status) in [
        (&users.till, "GET", "kv/price:1", 200),
        (&users.till, "PUT", "kv/cart:5", 204),
        (&users.till, "GET", "scan?prefix=cart:", 200),
        (&users.ada, "GET", "scan", 200),
        (&users.till, "PUT", "kv/price:1", 403),
        (&users.till, "GET", "kv/wage:1", 403),
        (&users.till, "DELETE", "kv/wage:1", 403),
        (&users.till, "GET", "scan", 403),
        // The cursor is `a`: what follows would be named by the next one.
        (&users.till, "GET", "scan?prefix=price:&limit=1&cursor=YQ", 400),
        (&users.bob, "GET", "kv/price:1", 403),
        (&wrong, "GET", "kv/price:1", 401),
    ] {
        let answer =
            http(&stage.http, token, &format!("{method} /v1/tables/{SHOP}/{path}")).await.map_err(found)?;
        expect(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            &format!("{method} {path}, not {status}: {answer}"),
        )?;
    }
    Ok(())
}

/// Tickets that access has not made, and a token where only tickets count.
pub(super) async fn by_hand(stage: &Stage, users: &Users) -> Result<(), Failure> {
    let good = ticket(&stage.access, &users.till, SHOP).await.map_err(found)?;
    let (says, signed) = (read_unverified(&good).unwrap_or_default(), v1::SignedTicket::decode(good.clone()));
    let wider = v1::Ticket { write_prefixes: vec!["".into()], ..says.clone() };
    let edited =
        v1::SignedTicket { body: wider.encode_to_vec().into(), ..signed.map_err(found)? }.encode_to_vec();
    let foreign = v1::Ticket { cluster_id: "another".into(), ..says };
    let foreign = Signer::new(7, &[7; 32]).and_then(|signer| signer.sign(&foreign)).unwrap_or_default();
    resolve(&stage.router, &good, SHOP).await.map_err(found)?;
    let of_other = resolve(&stage.router, &good, BANK).await;
    expect(
        of_other.as_ref().is_err_and(|why| why.contains("may not")),
        &format!("another's route: {of_other:?}"),
    )?;
    for bad in [&edited[..], &foreign[..]] {
        let mut answers = vec![resolve(&stage.router, bad, SHOP).await];
        for store in &stage.stores {
            answers.push(enter(store, &ticket_text(bad)).await);
        }
        let is_refused =
            |answer: &Result<(), String>| answer.as_ref().is_err_and(|why| why.contains("not issued by"));
        expect(answers.iter().all(is_refused), &format!("a forged or foreign ticket: {answers:?}"))?;
    }
    let with_token = enter(&stage.stores[0], &users.ada).await;
    expect(with_token.is_err(), "a store has taken the token of a user")
}
