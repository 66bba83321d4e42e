//! CLUSTER. Each proxy presents itself as a cluster of one node with all slots, so that cluster clients send it everything.
//!
//! Some libraries switch to their cluster mode if the server describes a cluster. They would then refuse `SELECT` and keys of
//! different slots, and connect to an address that may be unreachable. These libraries are told that there is no cluster.

use super::{Session, help_reply, unknown_subcommand};
use crate::layout::slot;
use crate::resp::Reply;
use bytes::Bytes;
use std::net::{Ipv4Addr, SocketAddr};

const SLOTS: i64 = 16_384;
/// The libraries that detect a cluster, by their names in CLIENT SETINFO. `valkey` is valkey-go.
const DETECTING_LIBRARIES: [&str; 3] = ["SE.Redis", "rueidis", "valkey"];

impl Session {
    pub(super) fn cluster(&self, words: &[Bytes]) -> Reply {
        let address =
            self.record.details.lock().local_address.unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        let (ip, port, id) =
            (address.ip().to_canonical().to_string(), i64::from(address.port()), &self.shared.run_id);
        let all_slots = || vec![Reply::Int(0), Reply::Int(SLOTS - 1)];
        match (&words[0].to_ascii_uppercase()[..], &words[1..]) {
            (b"SLOTS" | b"SHARDS" | b"NODES", []) if self.detects_clusters() => {
                Reply::error("ERR This instance has cluster support disabled")
            }
            (b"SLOTS", []) => {
                let node = Reply::Array(vec![
                    Reply::text(&ip),
                    Reply::Int(port),
                    Reply::text(id),
                    Reply::Map(Vec::new()),
                ]);
                Reply::Array(vec![Reply::Array([all_slots(), vec![node]].concat())])
            }
            (b"SHARDS", []) => {
                let node = map([
                    ("id", Reply::text(id)),
                    ("port", Reply::Int(port)),
                    ("ip", Reply::text(&ip)),
                    ("endpoint", Reply::text(&ip)),
                    ("role", Reply::text("master")),
                    ("replication-offset", Reply::Int(0)),
                    ("health", Reply::text("online")),
                ]);
                Reply::Array(vec![map([
                    ("slots", Reply::Array(all_slots())),
                    ("nodes", Reply::Array(vec![node])),
                ])])
            }
            (b"NODES", []) => {
                Reply::Text(format!("{id} {ip}:{port}@0 myself,master - 0 0 1 connected 0-{}\n", SLOTS - 1))
            }
            (b"INFO", []) => Reply::Text(format!(
                "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\n\
                 cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:1\r\ncluster_size:1\r\n\
                 cluster_current_epoch:1\r\ncluster_my_epoch:1\r\n"
            )),
            (b"MYID", []) => Reply::text(id),
            (b"KEYSLOT", [key]) => Reply::Int(i64::from(crc16(slot(key))) % SLOTS),
            (b"HELP", []) => {
                help_reply("CLUSTER", &["INFO", "KEYSLOT key", "MYID", "NODES", "SHARDS", "SLOTS"])
            }
            _ => unknown_subcommand("CLUSTER", &words[0]),
        }
    }

    /// Older versions of StackExchange.Redis send no library name, but ask for a Sentinel before they ask for a cluster.
    fn detects_clusters(&self) -> bool {
        self.has_asked_for_sentinel
            || DETECTING_LIBRARIES.contains(&self.record.details.lock().library.as_str())
    }
}

fn map<const N: usize>(pairs: [(&str, Reply); N]) -> Reply {
    Reply::Map(pairs.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}

/// CRC-16/XMODEM, as the Redis Cluster specification defines it.
fn crc16(bytes: &[u8]) -> u16 {
    let shift = |crc: u16, _| if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
    bytes.iter().fold(0, |crc, byte| (0..8).fold(crc ^ (u16::from(*byte) << 8), shift))
}
