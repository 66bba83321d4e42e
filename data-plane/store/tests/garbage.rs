//! Whole stores while garbage is collected and files of the log are recycled.

use crate::support::Cluster;
use futures::future::join_all;
use undb_store::{CacheMode, Config};

const KEYS: u8 = 60;

fn small(config: &mut Config, cache: CacheMode) {
    config.log.segment_bytes = 64 << 10;
    config.log.retained_bytes = 256 << 10;
    config.log.tail_entries = 0;
    // Or one entry would be larger than a segment, and its file not recycled.
    config.limits.entry_commands = 1;
    config.engine.cache = cache;
}

fn value(key: u8, round: u8) -> Vec<u8> {
    [key, round].repeat(2000)
}

/// Overwrites until a store has moved values and has a spare file, and once more. Returns the last round.
async fn overwrite(cluster: &Cluster) -> u8 {
    let caller = cluster.caller();
    let has = |dir: &str, extension: &str| {
        let files = std::fs::read_dir(cluster.nodes[0].dir.join(dir)).expect("list");
        files.flatten().any(|file| file.path().extension().is_some_and(|found| found == extension))
    };
    for round in 0..u8::MAX {
        let is_last = has("engine/data", "data") && has("log", "spare");
        // Every fourth key keeps its first value, among garbage.
        let keys = (0..KEYS).filter(|key| round == 0 || key % 4 != 0);
        let put = async |key| caller.put(&format!("k{key}"), value(key, round)).await.expect("written");
        join_all(keys.map(put)).await;
        assert_values(cluster, round).await;
        if is_last {
            return round;
        }
    }
    panic!("nothing is collected");
}

async fn assert_values(cluster: &Cluster, round: u8) {
    let caller = cluster.caller();
    for key in 0..KEYS {
        let found = caller.get(&format!("k{key}")).await.expect("it was acknowledged");
        assert!(found.value == value(key, if key % 4 == 0 { 0 } else { round }), "key {key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stores_that_lose_power_while_they_recycle_and_collect_lose_nothing() {
    let mut cluster = Cluster::start_tuned(3, |config| small(config, CacheMode::Block)).await;
    let round = overwrite(&cluster).await;
    lose_power(&mut cluster).await;
    assert_values(&cluster, round).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_engine_gets_the_configured_cap_and_the_store_reports_it() {
    let cluster = Cluster::start_tuned(1, |config| config.engine.space_amplification_max = 2.3).await;
    let store = cluster.nodes[0].store_id;
    let stats = cluster.control.wait("a heartbeat", |state| state.heartbeats.get(&store)?.stats).await;
    assert_eq!(stats.space_amplification_max_percent, 230);
}

async fn lose_power(cluster: &mut Cluster) {
    for i in 0..3 {
        cluster.crash(i, i as u64).await;
    }
    for i in 0..3 {
        cluster.up(i).await.expect("it recovers");
    }
}

fn eager_to_part(config: &mut Config) {
    small(config, CacheMode::Block);
    (config.log.cold_bytes_min, config.limits.entry_commands) = (0, 8);
}

fn has_cold(dir: &std::path::Path) -> bool {
    let files = std::fs::read_dir(dir.join("log")).expect("list");
    let id = |file: std::fs::DirEntry| file.file_name().to_str()?.strip_suffix(".seg")?.parse().ok();
    files.flatten().filter_map(id).any(undb_log::format::is_cold)
}

/// Writes two hot keys and a new one in each round, until `is_enough` says so of their number, which is returned.
async fn write_hot_and_cold(cluster: &Cluster, is_enough: impl Fn(u8) -> bool) -> u8 {
    let (caller, mut rounds) = (cluster.caller(), 0);
    while !is_enough(rounds) {
        // Any two of these are large enough for the batcher to part them.
        let keys = ["a".into(), "b".into(), format!("k{rounds}")];
        let put = async |key: &String| caller.put(key, value(0, rounds).repeat(5)).await.expect("written");
        join_all(keys.iter().map(put)).await;
        rounds = rounds.checked_add(1).expect("nothing is written apart");
    }
    rounds
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_and_followers_write_cold_values_apart_and_have_them_after_a_power_failure() {
    let mut cluster = Cluster::start_tuned(3, eager_to_part).await;
    let is_enough = |rounds| rounds >= 20 && cluster.nodes.iter().all(|node| has_cold(&node.dir));
    let rounds = write_hot_and_cold(&cluster, is_enough).await;
    lose_power(&mut cluster).await;
    for round in 0..rounds {
        let found = cluster.caller().get(&format!("k{round}")).await.expect("it was acknowledged");
        assert!(found.value == value(0, round).repeat(5), "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_cache_mode_reads_from_a_real_disk_what_the_one_before_wrote() {
    let (mut cluster, mut written) = (Cluster::start(3).await, None);
    let modes: [fn(&mut Config); 3] = [
        |config| small(config, CacheMode::Block),
        |config| small(config, CacheMode::Direct),
        |config| small(config, CacheMode::Page),
    ];
    for mode in modes {
        cluster.tune = mode;
        for i in 0..3 {
            cluster.down(i).await;
            cluster.up_on(i, None).await.expect("it starts again");
        }
        if let Some(round) = written {
            assert_values(&cluster, round).await;
        }
        written = Some(overwrite(&cluster).await);
    }
}
