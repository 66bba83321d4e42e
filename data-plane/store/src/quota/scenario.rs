//! Scenario 20 (tikv/pd#8349): two clients that ask 2:1 under one quota, with shares that come 800 ms late. The real counting,
//! sharing and buckets, on a time of its own.

use super::{Ask, Limits};
use crate::load::{Counts, Shape, Smoother};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};
use undb_meta::quota::{Claim, Holder, orders};
use undb_proto::v1;

const QUOTA: v1::Quota = v1::Quota { bytes: 0, requests_per_s: 600, bytes_per_s: 0 };
const REFILL_MS: u64 = 800;
/// That of the SDK.
const DEADLINE_MS: u64 = 10_000;
/// What is counted begins when the first shares have come.
const COUNTED_MS: std::ops::Range<u64> = 5_000..35_000;

/// How a client asks.
#[derive(Clone, Copy)]
enum Client {
    /// So many a second, and each refused one again as it was told.
    Patient(u64),
    /// So many a second, once each.
    Hasty(u64),
    /// So many at a time, each as soon as the one before is answered.
    Workers(u64),
}

/// One client's shard.
#[derive(Default)]
struct Shard {
    limits: Limits,
    counts: Counts,
    smoother: Smoother,
    /// When requests come, and when each came first.
    coming: BinaryHeap<Reverse<(u64, u64)>>,
    served: u64,
    failed: u64,
}

impl Shard {
    fn serve(&mut self, client: Client, ms: u64, now: Instant) {
        let new = match client {
            Client::Patient(per_s) | Client::Hasty(per_s) => (ms + 1) * per_s / 1000 - ms * per_s / 1000,
            Client::Workers(count) => count * u64::from(ms == 0),
        };
        self.coming.extend((0..new).map(|_| Reverse((ms, ms))));
        while let Some(&Reverse((_, first_ms))) = self.coming.peek().filter(|next| next.0.0 <= ms) {
            self.coming.pop();
            let Err(refusal) = self.limits.admit(Ask { keys: 1, ..Ask::default() }, now) else {
                self.counts.reads += 1.0;
                self.served += u64::from(COUNTED_MS.contains(&ms));
                self.coming.extend(matches!(client, Client::Workers(_)).then_some(Reverse((ms + 5, ms + 5))));
                continue;
            };
            self.counts.refused_reads += 1.0;
            let again_ms = ms + u64::from(refusal.retry_after_ms);
            match client {
                Client::Workers(_) => self.coming.push(Reverse((again_ms, first_ms))),
                Client::Patient(_) if again_ms < first_ms + DEADLINE_MS => {
                    self.coming.push(Reverse((again_ms, first_ms)))
                }
                _ => self.failed += 1,
            }
        }
    }

    fn claim(&mut self, shard_id: u64) -> Claim {
        self.smoother.look(std::mem::take(&mut self.counts), Duration::from_secs(1));
        let asked = self.smoother.load(&Shape::default()).map_or(0, |load| load.asked_per_s);
        let replicas = vec![Holder { share: self.limits.share(), ..Holder::default() }];
        let asked = v1::Rates { milli_requests_per_s: asked * 1000, bytes_per_s: 0 };
        Claim { shard_id, asked, replicas, ..Claim::default() }
    }
}

/// What each was served a second, and how many requests failed.
fn run(clients: [Client; 2]) -> ([u64; 2], u64) {
    let (began, mut shards, mut sent) = (Instant::now(), [Shard::default(), Shard::default()], Vec::new());
    for ms in 0..COUNTED_MS.end {
        let now = began + Duration::from_millis(ms);
        if ms % 1000 == 0 {
            sent = orders(Some(QUOTA), &[shards[0].claim(0), shards[1].claim(1)]);
        }
        if ms % 1000 == REFILL_MS {
            sent.drain(..)
                .for_each(|(_, share)| shards[share.shard_id as usize].limits.set_share(share, now));
        }
        shards.iter_mut().zip(clients).for_each(|(shard, client)| shard.serve(client, ms, now));
    }
    let per_s = |shard: &Shard| shard.served * 1000 / (COUNTED_MS.end - COUNTED_MS.start);
    (shards.each_ref().map(per_s), shards[0].failed + shards[1].failed)
}

#[test]
fn two_clients_under_one_quota_get_it_within_five_percent_split_by_their_demand() {
    for clients in [[Client::Hasty(1200), Client::Hasty(600)], [Client::Workers(64), Client::Workers(32)]] {
        let ([more, less], _) = run(clients);
        assert!((570..=630).contains(&(more + less)), "{more} + {less}");
        assert!((150..=250).contains(&(more * 100 / less)), "{more} : {less}");
    }
}

#[test]
fn below_its_quota_no_client_fails_although_shares_come_late() {
    let ([more, less], failed) = run([Client::Patient(380), Client::Patient(190)]);
    assert!(failed == 0 && more >= 378 && less >= 188, "{more} and {less}, {failed} failed");
}
