//! Who may keep a connection.

use super::client::{Bolt, metrics};
use super::{make_table, world};
use crate::harness::roles::Roles;
use crate::harness::until;
use boltr::message::ClientMessage;
use boltr::types::BoltDict;
use std::io::{Read, Write};
use std::net::TcpStream;

#[test]
fn strangers_take_no_place_and_are_shown_out_and_clients_beyond_the_limit_are_told_to_try_again() {
    make_table("doors-limits");
    let mut roles = Roles::new();
    let [at, http, admin] =
        [(); 3].map(|()| undb_runtime::listen::unused_address().expect("a port").to_string());
    let head = format!("bolt = {at:?}\nhttp = {http:?}\nendpoints = [{:?}]\n", world::dev().api);
    roles.write("graph.toml", &(head + "tables = [\"doors-limits\"]\nconnections_max = 2\n"));
    roles.start_with("graph", &[("UNDB_ADMIN", &admin)]);
    until("it listens", || TcpStream::connect(&at).is_ok());
    let log_in = || Bolt::log_in(&at, "", "", "");
    let mut first = log_in().expect("there is room");

    // Each stops at another point before its login.
    let (mut silent, mut greeted, mut torn) = (Bolt::stranger(&at), Bolt::stranger(&at), Bolt::stranger(&at));
    greeted.ask(ClientMessage::Hello { extra: BoltDict::new() }).expect("greeted");
    torn.send_unframed(&[0, 9, 0xB1]);
    let sockets = [&[][..], &[0x60, 0x60][..]].map(|said| {
        let mut socket = TcpStream::connect(&at).expect("it listens");
        socket.set_read_timeout(Some(world::PATIENCE)).expect("a socket");
        socket.write_all(said).expect("sent");
        socket
    });

    let second = log_in().expect("strangers have no place");
    let refusal = log_in().map(drop).expect_err("it is full");
    assert!(refusal.contains("TransientError") && refusal.contains("connections_max"), "{refusal}");
    assert!(metrics(&admin).contains("undb_graph_connections 2\n"));
    drop(second);
    until("its place is free", || log_in().is_ok());

    for stranger in [&mut silent, &mut greeted, &mut torn] {
        assert_eq!(stranger.answer().err().as_deref(), Some("CLOSED"));
    }
    for mut socket in sockets {
        let ended = socket.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert_ne!(ended, Err(std::io::ErrorKind::WouldBlock), "it is still open");
    }
    assert_eq!(first.int("RETURN 1"), 1, "a client may be silent for longer");
}
