//! The Rust SDK and links behind a slow line, and clients at the wrong ports. The tests of `undb_runtime::rpc` have the timeouts themselves.

use crate::harness::{
    Cluster, PATIENCE, Role, Shape, TempDev, apply, eventually, must, undb, unused_address, wait_for_table,
};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use undb_sdk::{Client, Consistency, Options, Timeouts};

const CHUNK_BYTES: usize = 4000;
const CHUNK_TIME: Duration = Duration::from_millis(20);

/// Relays connections through an unlimited buffer. While `is_slow` is set, each direction passes at most 200 KB a second.
async fn slow_line(to: String, is_slow: Arc<AtomicBool>) -> String {
    let address = must(unused_address());
    let listener = must(TcpListener::bind(&address).await);
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let Ok(far) = TcpStream::connect(&to).await else { continue };
            let _closed = near.set_nodelay(true).and(far.set_nodelay(true));
            let ((from_near, to_near), (from_far, to_far)) = (near.into_split(), far.into_split());
            tokio::spawn(pump(from_near, to_far, is_slow.clone()));
            tokio::spawn(pump(from_far, to_near, is_slow.clone()));
        }
    });
    address
}

async fn pump(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, is_slow: Arc<AtomicBool>) {
    let (buffer, mut buffered) = mpsc::unbounded_channel();
    let read = async move {
        let mut chunk = [0; CHUNK_BYTES];
        while let Ok(len @ 1..) = from.read(&mut chunk).await {
            let _closed = buffer.send(chunk[..len].to_vec());
        }
    };
    let write = async move {
        while let Some(chunk) = buffered.recv().await
            && to.write_all(&chunk).await.is_ok()
        {
            if is_slow.load(Ordering::Relaxed) {
                tokio::time::sleep(CHUNK_TIME * chunk.len() as u32 / CHUNK_BYTES as u32).await;
            }
        }
    };
    tokio::join!(read, write);
}

/// It needs over five seconds on the line, which is more than a ping or the longest attempt without progress may take.
/// A link cannot compress it.
fn large_value() -> Bytes {
    let mut value = vec![0; 1_050_000];
    StdRng::seed_from_u64(1).fill_bytes(&mut value);
    value.into()
}

/// Applies an object with the name `t`.
async fn apply_spec(options: &Options, kind: &str, spec: Value) {
    let object =
        json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": "t"}, "spec": spec});
    must(apply(options, &object.to_string()).await);
}

fn patient(options: Options) -> Options {
    options.timeouts(Timeouts { connect: PATIENCE, read: PATIENCE, write: PATIENCE, ..Timeouts::default() })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn large_reads_and_writes_reach_a_store_over_a_slow_line() {
    let (listen, is_slow) = (must(unused_address()), Arc::new(AtomicBool::new(false)));
    let line = slow_line(listen.clone(), is_slow.clone()).await;
    let behind_line = |role: &mut Role| {
        if role.role == "store" {
            let moved = format!("listen = {listen:?}\nadvertise = {line:?}");
            role.config = role.config.replacen(&format!("listen = {:?}", role.listen), &moved, 1);
            role.listen = listen.clone();
        }
    };
    let shape = Shape { members: 1, stores: 1, tokens: None, descriptors: None };
    let cluster = must(Cluster::start_changed(shape, behind_line).await);
    let options = patient(Options::new([cluster.endpoint()]));
    apply_spec(&options, "Table", json!({"replication": {"factor": 1}})).await;
    let table = must(wait_for_table(&options, "t").await);
    let value = large_value();
    must(table.put("down", value.clone()).await);

    is_slow.store(true, Ordering::Relaxed);
    let (written, read) = tokio::join!(table.put("up", value.clone()), table.get("down"));
    must(written);
    assert!(must(read).expect("a record").value == value);
    is_slow.store(false, Ordering::Relaxed);
    assert!(must(table.get("up").await).expect("a record").value == value);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_gateway_takes_a_large_write_over_a_slow_line_and_other_ports_are_named() {
    let gateway = must(unused_address());
    let dev = must(TempDev::start_with(&["--stores", "1", "--grpc", &gateway]).await);
    let line = slow_line(gateway.clone(), Arc::new(true.into())).await;
    let direct = must(wait_for_table(&patient(Options::new([&dev.api])), "default").await);
    let table = must(must(Client::connect(patient(Options::gateway([line]))).await).table("default").await);
    must(table.put("up", large_value()).await);
    assert!(must(direct.get("up").await).expect("a record").value == large_value());

    let timeout = PATIENCE.as_secs().to_string();
    for (address, protocol) in [(&dev.resp, "Redis"), (&dev.http, "HTTP"), (&dev.bolt, "Bolt")] {
        let named = format!("{address} is a port for {protocol} clients");
        let error =
            Client::connect(patient(Options::gateway([address]))).await.expect_err("refused").to_string();
        assert!(error.contains(&named) && error.contains("`grpc` address"), "{error}");
        for command in [&["kv", "get", "key"][..], &["get", "tables"]] {
            let ran = undb(&[command, &["--endpoint", address, "--timeout", &timeout]].concat());
            assert!(ran.code == 3 && ran.says(&named) && ran.says("as `api`"), "{command:?}: {ran}");
        }
    }
    let ran = undb(&["kv", "get", "key", "--endpoint", &gateway, "--timeout", &timeout]);
    assert!(ran.code != 0 && ran.says("need an access address"), "{ran}");
    let ran = undb(&["resp", "--proxy", &dev.http, "--timeout", &timeout, "ping"]);
    assert!(ran.code == 3 && ran.says("check that a proxy is running there"), "{ran}");
    assert!(!ran.says("Parse error"), "{ran}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_link_copies_a_large_value_over_a_slow_line() {
    let start = async || {
        let link = must(unused_address());
        let dev = must(TempDev::start_with(&["--stores", "1", "--link", &link]).await);
        let options = patient(Options::new([&dev.api]));
        apply_spec(&options, "Table", json!({"replication": {"factor": 1}, "changes": {}})).await;
        (dev, link, options)
    };
    let ((_east, east_link, east), (_west, west_link, west)) = tokio::join!(start(), start());
    let value = large_value();
    must(must(wait_for_table(&east, "t").await).put("large", value.clone()).await);

    let line = slow_line(east_link, Arc::new(true.into())).await;
    let sites = json!([{"name": "east", "id": 1, "endpoint": line}, {"name": "west", "id": 2, "endpoint": west_link}]);
    for (site, options) in [("east", &east), ("west", &west)] {
        let spec =
            json!({"table": "t", "site": site, "primary": {"site": "east", "epoch": 1}, "sites": sites});
        apply_spec(options, "TableLink", spec).await;
    }
    let standby = must(Client::connect(west).await);
    let copy = eventually("the copy at the standby", async || {
        let table = standby.table("t").await.map_err(|error| error.to_string())?;
        let record = table.reading(Consistency::Any).get("large").await.map_err(|error| error.to_string())?;
        record.ok_or_else(|| "it has not arrived".to_owned())
    });
    assert!(copy.await.value == value);
}
