//! A key has one name in all interfaces, and the keys that an earlier release has stored under hash tags get theirs.

mod conversion;

use crate::backup::world::World;
use crate::harness::{RedisClient, eventually, http, must};
use serde_json::Value;
use undb_sdk::{Key, ScanOptions, Table};

const CART: &str = "user:{42}:cart";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_interfaces_address_the_same_records() {
    let world = World::single_store().await;
    run(&world, "create table shop --split-keys m --replicas 1");
    let open = async || world.client.table("shop").await.map_err(|error| error.to_string());
    let shop = eventually("a route", open).await;
    let redis = must(RedisClient::connect(&world.dev.resp, "shop").await);

    each_client_writes_one_record(&world, &shop, &redis).await;
    a_transaction_on_one_tag_spans_shards(&shop, &redis).await;
    assert_eq!(run(&world, "kv del --table shop --prefix user:"), "2 deleted");
    assert_eq!(names(&shop).await, ["invoice:{user:42}", "log:{42}"]);
    assert_eq!(
        run(&world, "create table shop --literal-keys --if-not-exists --no-wait"),
        "table/shop exists"
    );
    the_console_selects_by_name(&world, &must(RedisClient::connect(&world.dev.resp, "default").await)).await;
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
        assert_eq!(shop.get(CART).await.expect("read").expect("a record").value, value);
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

/// The matches fill more than one page.
async fn the_console_selects_by_name(world: &World, redis: &RedisClient) {
    let mut expected: Vec<String> = (10..70).map(|n| format!("user:{{{n}}}")).collect();
    expected.insert(0, "user:1".into());
    must(redis.run(&format!("MSET {} v invoice:{{user:42}} v", expected.join(" v "))).await);
    run(world, "kv put user:{9}:literal v");
    expected.push("user:{9}:literal".into());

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
