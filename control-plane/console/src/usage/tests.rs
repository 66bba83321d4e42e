//! History and forecasts from generated samples, with the storage in memory.

use super::recent::{POINTS_BYTES_MAX, SAMPLES_BYTES_MAX};
use super::*;

/// A midnight in UTC.
const START_MS: u64 = 20_000 * DAY_MS;
const MINUTE: Duration = Duration::from_secs(60);
const GIB: u64 = 1 << 30;
const TABLE: Subject = Subject::Table(7);

fn table(table_id: u64, live_bytes: u64, reads_per_s: u64) -> v1::TableUsage {
    v1::TableUsage {
        table_id,
        name: format!("t{table_id}"),
        store_cluster: "default".into(),
        replication: 3,
        shards: 2,
        shards_reported: 2,
        live_bytes,
        reads_per_s,
        ..Default::default()
    }
}

/// A sample with three stores of 100 GiB, which each use half a core.
fn sample(since_start_ms: u64, tables: Vec<v1::TableUsage>) -> v1::ReadUsageResponse {
    let store = |store_id| v1::StoreStatus {
        store: Some(v1::StoreRecord { store_id, store_cluster: "default".into(), ..Default::default() }),
        alive: true,
        stats: Some(v1::StoreStats {
            capacity_bytes: 100 * GIB,
            disk_bytes: GIB,
            free_bytes: 99 * GIB,
            uptime_ms: 1000 + since_start_ms,
            cpu_ms: since_start_ms / 2,
            cpu_limit_millicores: 2000,
            ..Default::default()
        }),
        ..Default::default()
    };
    let (cluster_id, stores) = ("cluster".into(), (1..=3).map(store).collect());
    v1::ReadUsageResponse {
        cluster_id,
        now_ms: START_MS + since_start_ms,
        tables,
        stores,
        ..Default::default()
    }
}

/// The table's size is the number of the minute.
fn minute(number: u64) -> v1::ReadUsageResponse {
    sample(number * MINUTE_MS, vec![table(7, number, 10)])
}

/// Returns a new process that has the storage of an earlier one.
fn restarted(before: &Usage) -> Usage {
    let usage = Usage::new(MINUTE);
    usage.set_storage(before.storage());
    usage
}

async fn sizes(usage: &Usage, minutes: u64, points_max: usize) -> Vec<Option<f64>> {
    let history = usage.history(&TABLE, START_MS, START_MS + minutes * MINUTE_MS - 1, points_max).await;
    assert_eq!(history.error, None);
    history.values(Metric::LiveBytes)
}

#[tokio::test]
async fn a_restart_continues_the_stored_hour_and_leaves_a_gap() {
    let first = Usage::generated(MINUTE, (0..10).map(minute)).await;
    first.save().await.expect("saved");
    let second = restarted(&first);
    (20..25).for_each(|number| second.record(minute(number)));
    second.save().await.expect("saved");

    let third = restarted(&second);
    third.record(minute(30 * 60));
    assert_eq!(sizes(&third, 25, 100).await, [Some(2.0), Some(7.0), None, None, Some(22.0)]);
    let hourly = sizes(&third, 120, 2).await;
    assert_eq!(hourly, [Some(f64::from(31.0_f32 / 3.0)), None]);
}

#[tokio::test]
async fn after_a_restart_the_planner_gets_the_stored_history() {
    let busy = |number: u64| sample(number * MINUTE_MS, vec![table(7, GIB, 30), table(8, 2 * GIB, 10)]);
    let first = Usage::generated(MINUTE, (0..120).map(busy)).await;
    first.save().await.expect("saved");
    let (second, mut report) = (restarted(&first), busy(130));
    report.tables[1].moved_at_ms = START_MS;
    report.stores.iter_mut().filter_map(|store| store.stats.as_mut()).for_each(|stats| stats.cpu_ms = 0);
    second.record(report.clone());
    second.load().await.expect("loaded");
    // The second round shows that the history was given back.
    for _ in 0..2 {
        let (usage, history) =
            second.plan_with(report.clone(), |usage, history, _, _| (usage.clone(), history.clone())).await;
        let hour = undb_planner::Hour::containing(START_MS + HOUR_MS);
        let (seven, eight) = (&history.tables[&7], &history.tables[&8]);
        assert_eq!([seven, eight].map(|table| table.cpu_cores.get(hour)), [Some(1.125), Some(0.375)]);
        assert_eq!((eight.live_bytes.get(hour), eight.moved_at_ms), (Some(2.0 * GIB as f64), Some(START_MS)));
        let store_cluster = &history.store_clusters["default"];
        assert_eq!(store_cluster.stores.get(hour), Some(3.0));
        assert!(store_cluster.space_amplification.get(hour).is_some_and(|value| (value - 1.6).abs() < 1e-3));
        assert_eq!(usage.stores[0].cpu_cores, 0.5);
    }
}

#[tokio::test]
async fn a_failed_sample_an_unreported_shard_and_a_silent_store_are_gaps() {
    let usage = Usage::generated(MINUTE, (0..3).map(minute)).await;
    usage.record_error("cluster control does not answer".into());
    assert!(usage.latest().error.is_some() && usage.latest().sample.is_some());
    usage.record(minute(4));
    let mut partial = minute(5);
    (partial.tables[0].shards_reported, partial.stores[0].alive) = (1, false);
    usage.record(partial);
    assert_eq!(usage.latest().error, None);

    let known = async |subject: Subject, metric| {
        let history = usage.history(&subject, START_MS, START_MS + 5 * MINUTE_MS, 100).await;
        history.values(metric).iter().map(|value| if value.is_some() { 'x' } else { '-' }).collect::<String>()
    };
    assert_eq!(known(TABLE, Metric::RequestsPerSecond).await, "xxx-x-");
    assert_eq!(known(Subject::Store(1), Metric::DiskBytes).await, "xxx-x-");
    assert_eq!(known(Subject::Store(2), Metric::DiskBytes).await, "xxx-xx");
    assert_eq!(known(Subject::StoreCluster("default".into()), Metric::LiveBytes).await, "xxx-x-");
    assert_eq!(known(Subject::Table(8), Metric::LiveBytes).await, "------");
    assert_eq!(usage.latest().sample.expect("a sample").store_cpu_cores, [(2, 0.5), (3, 0.5)].into());
}

#[tokio::test]
async fn points_wait_in_memory_until_the_storage_is_available() {
    let usage = Usage::new(MINUTE);
    (0..180).for_each(|number| usage.record(minute(number)));
    assert!(sizes(&usage, 180, 100).await.iter().all(Option::is_some));
    usage.set_storage(Some(Arc::new(Storage::in_memory())));
    usage.save().await.expect("saved");
    assert_eq!(usage.0.recent.lock().points.bytes, 0);

    let later = restarted(&usage);
    later.record(minute(30 * 60));
    let expected: Vec<_> = (0..36).map(|point| Some(f64::from(5 * point + 2))).collect();
    assert_eq!(sizes(&later, 180, 100).await, expected);
}

#[tokio::test]
async fn records_of_a_newer_version_are_reported_and_left_alone() {
    let usage = Usage::generated(MINUTE, (0..2).map(minute)).await;
    let storage = usage.storage().expect("a storage");
    let Storage::Memory(records) = &*storage else { panic!("the storage is in memory") };
    records.lock().values_mut().for_each(|record| *record = vec![9].into());
    usage.save().await.expect("saved");
    assert!(records.lock().values().all(|record| record[..] == [9]));
    let history = usage.history(&TABLE, START_MS, START_MS + MINUTE_MS, 10).await;
    assert!(history.values(Metric::LiveBytes)[0].is_some());
    assert!(history.error.is_some_and(|error| error.contains("version 9")));
}

#[tokio::test]
async fn the_heat_map_keeps_the_ranges_of_each_time() {
    let range = |start: &'static str, reads_per_s, shards_reported| v1::RangeLoad {
        range: Some(v1::KeyRange { start: start.into(), ..Default::default() }),
        shards: 1,
        shards_reported,
        reads_per_s,
        ..Default::default()
    };
    let heated = |number: u64| {
        let mut response = minute(number);
        response.tables[0].heat = match number {
            0..7 => vec![range("", 2 * number, 1)],
            7..10 => vec![range("", 1, 0), range("m", 40, 1)],
            _ => Vec::new(),
        };
        response
    };
    let first = Usage::generated(MINUTE, (0..15).map(heated)).await;
    first.save().await.expect("saved");
    let usage = restarted(&first);
    usage.record(minute(600));
    let map = usage.heat(7, START_MS, START_MS + 14 * MINUTE_MS, 100).await;
    let reads =
        |column: &HeatColumn| column.loads.iter().map(|load| load.map(|l| l.reads_per_s)).collect::<Vec<_>>();
    let found: Vec<_> = map.columns.iter().map(|column| column.as_ref().map(reads)).collect();
    assert_eq!(found, [Some(vec![Some(4.0)]), Some(vec![None, Some(40.0)]), None]);
    assert_eq!(map.columns[1].as_ref().expect("a column").ranges[1].start, "m");
}

#[tokio::test]
async fn any_range_gives_a_bounded_number_of_points() {
    let usage = Usage::generated(MINUTE, (0..10).map(minute)).await;
    for (from_ms, to_ms, points_max) in
        [(0, u64::MAX, usize::MAX), (0, u64::MAX, 0), (u64::MAX, 0, 5), (0, START_MS, 7)]
    {
        let len_max = points_max.clamp(1, 10_000) + 1;
        let values = usage.history(&TABLE, from_ms, to_ms, points_max).await.values(Metric::LiveBytes);
        assert!((1..=len_max).contains(&values.len()), "{from_ms} to {to_ms}: {}", values.len());
        assert!(usage.heat(7, from_ms, to_ms, points_max).await.columns.len() <= len_max);
    }
}

#[tokio::test]
async fn another_cluster_or_an_earlier_clock_starts_with_empty_memory() {
    for other in [v1::ReadUsageResponse { cluster_id: "other".into(), ..minute(100) }, minute(3)] {
        let usage = Usage::new(MINUTE);
        (90..100).for_each(|number| usage.record(minute(number)));
        usage.record(other);
        let recent = usage.0.recent.lock();
        assert_eq!((recent.samples.frames.len(), recent.points.frames.len()), (1, 0));
    }
}

#[test]
fn memory_stays_bounded_with_10_000_tables_and_no_storage() {
    let tables = (1..=10_000).map(|table_id| table(table_id, 1, 1)).collect();
    let rows = Sample::new(sample(0, tables), None).1.rows;
    let filled = |count: u64, interval_ms: u64| {
        let mut recent = Recent::default();
        for from_ms in (0..count).map(|number| START_MS + number * interval_ms) {
            let rows = rows.clone();
            recent.push(frame::Frame { from_ms, until_ms: from_ms + 1, rows, ..Default::default() });
        }
        recent
    };
    let (samples, points) = (filled(100, 1000).samples, filled(42, POINT_MS).points);
    assert!(samples.bytes <= SAMPLES_BYTES_MAX && (60..100).contains(&samples.frames.len()));
    assert!(points.bytes <= POINTS_BYTES_MAX && (12..41).contains(&points.frames.len()));
}

#[tokio::test]
async fn forecasts_name_the_days_left_and_survive_a_restart() {
    // One table grows by 1 GiB a day towards its quota of 20 GiB, and another by half as much without a quota.
    let hour = |number: u64| {
        let quota = Some(v1::Quota { bytes: 20 * GIB, ..Default::default() });
        let limited = v1::TableUsage { quota, ..table(7, number * GIB / 24, 100 + number % 24) };
        sample(number * HOUR_MS, vec![limited, table(8, number * GIB / 48, 0)])
    };
    let young = Usage::generated(60 * MINUTE, (0..48).map(hour)).await.forecasts();
    assert!(young.store_clusters[0].full.days().is_nan() && young.tables[0].growth.is_none());

    let first = Usage::generated(60 * MINUTE, (0..=14 * 24).map(hour)).await;
    let second = restarted(&first);
    second.record(hour(14 * 24));
    assert_eq!(second.forecasts().tables[0].quota, Some(Outlook::TooLittleHistory));
    second.load().await.expect("loaded");
    second.refresh_forecasts();
    for forecasts in [first.forecasts(), second.forecasts()] {
        let (table, store_cluster) = (&forecasts.tables[0], &forecasts.store_clusters[0]);
        assert!((table.quota.expect("a quota").days() - 6.0).abs() < 0.01, "{table:?}");
        assert!(
            table.growth.as_ref().and_then(|growth| growth.backtest_error).is_some_and(|error| error < 0.01)
        );
        assert_eq!(table.load.as_ref().map(|load| load.peak_requests_per_second.round()), Some(123.0));
        // 80 % of 300 GiB holds 50 GiB with three replicas and an amplification of 1.6. The second table reaches 30 GiB in
        // 46 days.
        assert!((store_cluster.full.days() - 46.0).abs() < 0.1, "{store_cluster:?}");
        assert_eq!(store_cluster.peak_cpu_cores.map(|cores| (cores * 10.0).round()), Some(18.0));
        assert_eq!(store_cluster.cpu_limit_cores, Some(6.0));
    }

    let flat = (0..10 * 24).map(|number| sample(number * HOUR_MS, vec![table(7, GIB, 0)]));
    assert_eq!(
        Usage::generated(60 * MINUTE, flat).await.forecasts().store_clusters[0].full,
        Outlook::NotGrowing
    );
}

#[tokio::test]
async fn the_disk_need_of_small_stores_follows_their_cap() {
    let capped = |number: u64| {
        let mut report = sample(number * HOUR_MS, vec![table(7, GIB, 0)]);
        let stats = report.stores.iter_mut().filter_map(|store| store.stats.as_mut());
        stats.for_each(|stats| stats.space_amplification_max_percent = 200);
        report
    };
    let forecasts = Usage::generated(60 * MINUTE, (0..48).map(capped)).await.forecasts();
    assert_eq!(forecasts.store_clusters[0].used_bytes, 3 * 2 * GIB);
}
