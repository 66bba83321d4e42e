//! The latency and the errors that the stores have reported, by store and by table, as objects of `Admin.Get`. It is pure.

use super::roster::Roster;
use crate::control::census::Census;
use crate::control::describe::object;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use undb_meta::plan::View;
use undb_proto::v1::{self, ErrorCode};

/// The upper bound of the first bucket. Each further bound is twice the one before.
const FIRST_BUCKET_SECONDS: f64 = 64e-6;

/// Requests per second. Rates can be added up although the stores' windows differ.
#[derive(Default)]
struct Rates {
    reads: Vec<f64>,
    writes: Vec<f64>,
    errors: BTreeMap<i32, f64>,
}

impl Rates {
    fn add(&mut self, counts: &v1::RequestCounts, window_ms: u64) {
        let per_s = |count: &u64| *count as f64 * 1000.0 / window_ms.max(1) as f64;
        for (buckets, rates) in [(&counts.reads, &mut self.reads), (&counts.writes, &mut self.writes)] {
            rates.resize(rates.len().max(buckets.len()), 0.0);
            rates.iter_mut().zip(buckets).for_each(|(rate, count)| *rate += per_s(count));
        }
        for (code, count) in &counts.errors {
            *self.errors.entry(*code).or_default() += per_s(count);
        }
    }

    fn status(&self, is_unavailable: bool) -> Value {
        let top = self.errors.iter().max_by(|a, b| a.1.total_cmp(b.1));
        let top = top.and_then(|(code, _)| ErrorCode::try_from(*code).ok());
        let sum = |sum: f64, rate: &f64| sum + rate;
        json!({
            "unavailable": is_unavailable,
            "requestsPerSecond": self.reads.iter().chain(&self.writes).fold(0.0, sum),
            "errorsPerSecond": self.errors.values().fold(0.0, sum),
            "topError": top.map_or("", |code| code.as_str_name()),
            "readP50Seconds": quantile(&self.reads, 0.5), "readP99Seconds": quantile(&self.reads, 0.99),
            "writeP50Seconds": quantile(&self.writes, 0.5), "writeP99Seconds": quantile(&self.writes, 0.99),
        })
    }
}

/// Interpolates within a bucket, as Prometheus does. Returns `None` without requests.
fn quantile(buckets: &[f64], share: f64) -> Option<f64> {
    let mut rank = buckets.iter().sum::<f64>() * share;
    let (mut lower, mut upper) = (0.0, FIRST_BUCKET_SECONDS);
    for rate in buckets {
        if *rate > 0.0 && *rate >= rank {
            return Some(lower + (upper - lower) * rank / rate);
        }
        (rank, lower, upper) = (rank - rate, upper, upper * 2.0);
    }
    None
}

fn row(name: &str, rates: Option<&Rates>, is_unavailable: bool) -> Value {
    let status =
        rates.map_or_else(|| json!({"unavailable": is_unavailable}), |rates| rates.status(is_unavailable));
    object("Requests", name, json!({}), status)
}

fn measured(roster: &Roster, now_ms: u64) -> BTreeMap<u64, &v1::RequestStats> {
    let current = roster.stores().into_iter().filter(|(_, store)| store.responds(now_ms));
    current.filter_map(|(id, store)| Some((id, store.report.requests.as_ref()?))).collect()
}

pub(super) fn by_store(view: &View<'_>, roster: &Roster, now_ms: u64) -> Vec<Value> {
    let measured = measured(roster, now_ms);
    let of_store = |store: &v1::StoreRecord| {
        let is_up = view.is_fresh(store.store_id);
        let rates = measured.get(&store.store_id).filter(|_| is_up).map(|stats| {
            let mut rates = Rates::default();
            stats.all.iter().for_each(|all| rates.add(all, stats.window_ms));
            rates
        });
        row(&store.store_id.to_string(), rates.as_ref(), !is_up)
    };
    view.part().map(of_store).collect()
}

/// Lists the tables that are in use or unavailable.
pub(super) fn by_table(census: &Census, roster: &Roster, now_ms: u64) -> Vec<Value> {
    let rates = table_rates(measured(roster, now_ms).into_values());
    let of_table = |usage: &v1::TableUsage| {
        let is_unavailable =
            usage.state() == v1::TableState::TableReady && usage.shards_available < usage.shards;
        let rates = rates.get(&usage.table_id);
        let is_listed = is_unavailable || rates.is_some() || usage.reads_per_s + usage.writes_per_s > 0;
        is_listed.then(|| row(&usage.name, rates, is_unavailable))
    };
    census.tables.values().filter_map(|table| of_table(&table.usage)).collect()
}

fn table_rates<'a>(stores: impl IntoIterator<Item = &'a v1::RequestStats>) -> BTreeMap<u64, Rates> {
    let mut rates: BTreeMap<u64, Rates> = BTreeMap::new();
    for stats in stores {
        for (table_id, counts) in &stats.tables {
            rates.entry(*table_id).or_default().add(counts, stats.window_ms);
        }
    }
    rates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_its_own_requests_at_all_stores_and_none_of_its_neighbours() {
        let reads = |reads: &[u64]| v1::RequestCounts { reads: reads.into(), ..Default::default() };
        let errors = [(ErrorCode::ServerBusy as i32, 5), (ErrorCode::DiskFull as i32, 15)].into();
        let stats = |window_ms, tables: Vec<_>| v1::RequestStats {
            window_ms,
            all: None,
            tables: tables.into_iter().collect(),
        };
        let stores = [
            stats(
                10_000,
                vec![(1, reads(&[0, 980])), (2, v1::RequestCounts { errors, ..reads(&[0, 0, 0, 10]) })],
            ),
            stats(1_000, vec![(1, reads(&[0, 0, 2]))]),
        ];
        let rates = table_rates(&stores);

        let first = rates[&1].status(false);
        assert_eq!((&first["requestsPerSecond"], &first["errorsPerSecond"]), (&json!(100.0), &json!(0.0)));
        assert!((first["readP99Seconds"].as_f64().expect("a latency") - 192e-6).abs() < 1e-9, "{first}");
        assert!(first["writeP50Seconds"].is_null());
        let second = rates[&2].status(false);
        assert_eq!((&second["errorsPerSecond"], &second["topError"]), (&json!(2.0), &json!("DISK_FULL")));
        assert!((second["readP50Seconds"].as_f64().expect("a latency") - 384e-6).abs() < 1e-9, "{second}");
    }
}
