//! What a client makes the proxy hold is counted, or small.

use super::client::{Bolt, dict, metrics};
use super::{make_table, world};
use crate::harness::roles::Roles;
use crate::harness::until;
use boltr::message::ClientMessage;

#[test]
fn parsing_and_empty_results_count_as_memory_and_no_answer_repeats_megabytes() {
    make_table("doors-greedy");
    let mut roles = Roles::new();
    let [at, http, admin] =
        [(); 3].map(|()| undb_runtime::listen::unused_address().expect("a port").to_string());
    let head = format!("bolt = {at:?}\nhttp = {http:?}\nendpoints = [{:?}]\n", world::dev().api);
    roles.write("graph.toml", &(head + "tables = [\"doors-greedy\"]\nmemory_bytes = 8388608\n"));
    roles.start_with("graph", &[("UNDB_ADMIN", &admin)]);
    until("it listens", || std::net::TcpStream::connect(&at).is_ok());
    let mut bolt = Bolt::log_in(&at, "", "", "").expect("it is open");

    // The parser would take 12 MB for it.
    bolt.refused(&format!("RETURN size([{}1]) AS n", "1,".repeat(25_000)), "memory_bytes");

    bolt.begin();
    for _ in 0..50 {
        bolt.ask(bolt.statement("UNWIND [] AS x RETURN x")).expect("a result");
    }
    let page = metrics(&admin);
    let held = page.lines().find_map(|line| line.strip_prefix("undb_graph_held_bytes ")?.parse::<f64>().ok());
    assert!(held >= Some(50_000.0), "{held:?}");
    bolt.ask(ClientMessage::Reset).expect("reset");

    let long = "\u{20ac}".repeat(100_000);
    let routing = dict([("address", long.as_str().into())]);
    let route = ClientMessage::Route { routing, bookmarks: Vec::new(), extra: dict([]) };
    for message in [route, ClientMessage::Begin { extra: dict([("db", long.into())]) }] {
        let failure = bolt.ask(message).map(drop).expect_err("it is too long");
        assert!(failure.contains("ClientError") && failure.len() < 4000, "{}", failure.len());
        bolt.ask(ClientMessage::Reset).expect("reset");
    }
}
