//! What clients are told while the cluster is down.

use super::JSON;
use super::client::{Bolt, post};
use crate::harness::roles::Roles;
use crate::harness::{Dev, until};

#[test]
fn a_stopped_cluster_is_reported_as_unavailable_and_not_as_overloaded() {
    const READ: &str = "MATCH (n) RETURN count(n)";
    let mut roles = Roles::new();
    let dev = Dev::start(roles.file("data").as_ref());
    // The proxy of `undb dev` creates the table.
    until("the graph is there", || {
        Bolt::log_in(&dev.bolt, "", "", "").and_then(|mut bolt| bolt.run("CREATE ()")).is_ok()
    });
    let [at, http] = [(); 2].map(|()| undb_runtime::listen::unused_address().expect("a port").to_string());
    let head = format!("bolt = {at:?}\nhttp = {http:?}\nendpoints = [{:?}]\n", dev.api);
    roles.write("graph.toml", &(head + "tables = [\"graph\"]\n"));
    roles.start("graph");
    until("it listens", || std::net::TcpStream::connect(&at).is_ok());
    let run = |statement: &str| Bolt::log_in(&at, "", "", "").and_then(|mut bolt| bolt.run(statement));
    until("it serves the graph", || run(READ).is_ok());

    dev.stop();
    // Each request waits for the stores until its time is over, so they run concurrently.
    std::thread::scope(|scope| {
        for statement in [READ, "CREATE ()"] {
            scope.spawn(move || {
                let failure = run(statement).expect_err(statement);
                assert!(failure.contains("Neo.TransientError.General.DatabaseUnavailable"), "{failure}");
            });
        }
        let (status, answer) = post(&http, "graph/vertices", JSON, r#"{"ids": [1]}"#);
        assert_eq!((status, answer["code"].as_str()), (503, Some("UNAVAILABLE")), "{answer}");
    });
}
