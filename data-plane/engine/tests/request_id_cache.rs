//! The request ids in memory are a cache: its limit changes what a write reads, but never an answer or a record.

use crate::support::mem_tree::MemTree;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use undb_engine::command::*;
use undb_engine::shard::*;
use undb_engine::tree::Tree;
use undb_types::LogId;

const NOW: u64 = 1_700_000_000_000;

struct Replica {
    tree: Arc<MemTree>,
    shard: Shard,
    cache_bytes: u64,
}

impl Replica {
    fn new(cache_bytes: u64) -> Self {
        Self::over(Arc::new(MemTree::open(Default::default())), cache_bytes)
    }

    fn over(tree: Arc<MemTree>, cache_bytes: u64) -> Self {
        let shard = Shard::open(tree.clone(), ShardOptions::default()).expect("opens");
        shard.limit_request_id_cache(cache_bytes);
        Self { tree, shard, cache_bytes }
    }

    fn apply(&self, now_ms: u64, requests: &[RequestId]) -> Result<Vec<Outcome>, ShardError> {
        let count = || Mutation::new("counter", Op::Increment { by: 1, initial: 0, ttl_ms: 0 });
        let command = |id: &RequestId| Command { request: Some(*id), action: Action::Write(vec![count()]) };
        let commands: Vec<Command> = requests.iter().map(command).collect();
        let body = Payload::Commands(encode(EntryHeader { now_ms, ..Default::default() }, &commands));
        let id =
            LogId { term: 1, leader: 1, index: self.shard.applied().log_id.map_or(0, |id| id.index + 1) };
        let answer = self.shard.apply(AppliedEntry { id, body, at: None })?;
        Ok(decode_outcomes(&answer).expect("our own encoding").outcomes)
    }

    fn records(&self) -> Vec<(Bytes, Bytes)> {
        self.tree.scan_system(b"r", None, usize::MAX).expect("in memory")
    }

    fn take_looks(&self) -> u32 {
        std::mem::take(&mut *self.tree.system_looks.lock())
    }
}

#[test]
fn busy_clients_take_a_quarter_of_their_ids_size_and_read_nothing_within_the_limit() {
    const CLIENTS: u64 = 16;
    let replica = Replica::new(CLIENTS * 512);
    let write_round = |seq: u64| {
        let now_ms = NOW + seq * 2_000;
        let ids = (1..=CLIENTS).map(|client| RequestId { client, seq, first_attempt_ms: now_ms });
        replica.apply(now_ms, &ids.collect::<Vec<_>>()).expect("applies");
    };
    (1..=140).for_each(write_round);
    assert_eq!((replica.take_looks(), replica.shard.request_id_cache_bytes()), (0, CLIENTS * 512));

    // With half of the memory, half of the clients read one record for each write.
    replica.shard.limit_request_id_cache(CLIENTS * 256);
    assert_eq!(replica.shard.request_id_cache_bytes(), CLIENTS * 256);
    (141..=150).for_each(write_round);
    assert_eq!(u64::from(replica.take_looks()), 10 * CLIENTS / 2);

    replica.shard.limit_request_id_cache(CLIENTS * 512);
    (151..=280).for_each(write_round);
    replica.take_looks();
    (281..=290).for_each(write_round);
    assert_eq!(replica.take_looks(), 0, "the cache has filled again");
}

/// Mostly new ids in order, and some retries, late arrivals and unrelated numbers.
fn next_request(rng: &mut StdRng, sent: &mut Vec<RequestId>, now_ms: u64) -> RequestId {
    let (client, next_seq) = (rng.random_range(1..=3), sent.len() as u64 + 1_000);
    let request = match rng.random_range(0..20) {
        0..3 if !sent.is_empty() => sent[sent.len() - rng.random_range(1..=sent.len().min(700))],
        3 => RequestId { client, seq: next_seq - rng.random_range(1..50), first_attempt_ms: now_ms },
        4 if client == 3 => RequestId { client, seq: rng.random(), first_attempt_ms: now_ms - 9_000 },
        _ => RequestId { client, seq: next_seq, first_attempt_ms: now_ms },
    };
    sent.push(request);
    request
}

#[test]
fn replicas_with_different_limits_agree_through_retries_failed_entries_and_restarts() {
    let (mut rng, mut sent, mut now_ms) = (StdRng::seed_from_u64(1), Vec::new(), NOW);
    let mut replicas = [1 << 20, 1_100, 300, 0].map(Replica::new);
    // The last writes of each client, with their first answers.
    let mut model: HashMap<u64, VecDeque<(u64, Outcome)>> = HashMap::new();
    let (mut repeated, mut too_old) = (0, 0);
    for entry in 0..400 {
        now_ms += rng.random_range(0..300);
        if entry == 300 {
            now_ms += CLIENT_IDLE_MS_MAX;
            model.clear();
        }
        let len = rng.random_range(1..8);
        let requests: Vec<_> = (0..len).map(|_| next_request(&mut rng, &mut sent, now_ms)).collect();
        let mut answers = Vec::new();
        for replica in &mut replicas {
            if entry == 300 || rng.random_bool(0.1) {
                *replica.tree.fails_once.lock() = true;
                assert!(replica.apply(now_ms, &requests).is_err());
            }
            if rng.random_bool(0.02) {
                *replica = Replica::over(replica.tree.clone(), replica.cache_bytes);
            }
            answers.push(replica.apply(now_ms, &requests).expect("applies"));
            assert!(replica.shard.request_id_cache_bytes() <= replica.cache_bytes);
        }
        assert!(answers.iter().all(|answer| *answer == answers[0]), "entry {entry}: {answers:?}");
        for (request, outcome) in requests.iter().zip(answers.swap_remove(0)) {
            let window = model.entry(request.client).or_default();
            if let Some((_, first)) = window.iter().find(|(seq, _)| *seq == request.seq) {
                assert_eq!(outcome, *first, "entry {entry}: {request:?}");
                repeated += 1;
            } else if matches!(outcome, Outcome::TooOld { .. }) {
                too_old += 1;
            } else {
                window.push_back((request.seq, outcome));
                window.drain(..window.len().saturating_sub(WINDOW_LEN));
            }
        }
        if entry % 50 == 49 {
            assert!(replicas.iter().all(|replica| replica.records() == replicas[0].records()));
        }
    }
    assert!(repeated > 50 && too_old > 10, "{repeated} repeated, {too_old} too old");
}
