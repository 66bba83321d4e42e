//! The two loops of the planner, and the one-time forecast of the command line.
//!
//! Sampling and saving are separate loops, so that an unavailable history table never delays a sample.

use super::storage::HistoryTable;
use super::{Forecasts, HistoryError, Usage};
use crate::Config;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinError;
use tokio::time::{Instant, MissedTickBehavior};
use undb_proto::v1;
use undb_runtime::{Shutdown, Tasks};
use undb_sdk::{Admin, Options};

/// The number of busiest tables whose heat map is recorded.
const HEAT_TABLES: u32 = 100;
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(10);
const FIRST_SAMPLE_POLL: Duration = Duration::from_millis(100);
const LAST_SAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts to sample and to save.
pub(crate) fn start(config: &Config, options: Options, admin: Admin, tasks: &Tasks) -> Usage {
    let [sample_interval, save_interval] =
        [config.sample_seconds, config.save_seconds].map(|seconds| Duration::from_secs(seconds.into()));
    let usage = Usage::new(sample_interval);
    tasks.spawn_until_end("planner-sample", keep_sampling(usage.clone(), admin, sample_interval));
    let table = HistoryTable::new(options, config.history_table.clone());
    tasks.spawn_lasting(
        "planner-save",
        save_until_end(usage.clone(), table, save_interval, tasks.shutdown().clone()),
    );
    usage
}

async fn keep_sampling(usage: Usage, admin: Admin, interval: Duration) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut exported = Arc::<Forecasts>::default();
    loop {
        ticks.tick().await;
        match admin.read_usage(HEAT_TABLES).await {
            Ok(response) => {
                blocking(&usage, move |usage| usage.record(response)).await;
                let forecasts = usage.forecasts();
                export(&exported, &forecasts);
                exported = forecasts;
            }
            Err(error) => {
                if usage.latest().error.is_none() {
                    tracing::warn!(%error, "cannot sample the usage of the cluster");
                }
                usage.record_error(error.to_string());
                ticks.reset_after(interval.min(RETRY_INTERVAL_MAX));
            }
        }
    }
}

fn export(before: &Forecasts, now: &Forecasts) {
    // A gauge cannot be removed, so that of a deleted StoreCluster becomes unknown.
    let deleted = before.store_clusters.iter().filter(|known| now.store_cluster(&known.name).is_none());
    let current = now.store_clusters.iter().map(|forecast| (&forecast.name, forecast.full.days()));
    for (name, days) in current.chain(deleted.map(|forecast| (&forecast.name, f64::NAN))) {
        metrics::gauge!("undb_planner_days_until_full", "store_cluster" => name.clone()).set(days);
    }
}

/// Runs work that can take seconds in a large cluster outside the threads that serve pages.
pub(super) async fn blocking<T: Send + 'static>(
    usage: &Usage,
    work: impl FnOnce(&Usage) -> T + Send + 'static,
) -> T {
    let usage = usage.clone();
    match tokio::task::spawn_blocking(move || work(&usage)).await.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops this future.
        Err(Err(_)) => std::future::pending().await,
    }
}

async fn save_until_end(usage: Usage, table: HistoryTable, interval: Duration, shutdown: Shutdown) {
    tokio::select! {
        () = keep_saving(&usage, table, interval) => {}
        () = shutdown.begun() => {}
    }
    if !matches!(tokio::time::timeout(LAST_SAVE_TIMEOUT, usage.save()).await, Ok(Ok(()))) {
        tracing::warn!("could not save the latest usage history before shutting down");
    }
}

/// The table is created by the first save, so a cluster that lives for less than `interval` never has one.
async fn keep_saving(usage: &Usage, mut table: HistoryTable, interval: Duration) {
    let mut due = Instant::now() + interval;
    loop {
        let Some(sample) = usage.latest().sample else {
            tokio::time::sleep(FIRST_SAMPLE_POLL).await;
            continue;
        };
        let (cluster_id, began) = (sample.cluster_id.clone(), Instant::now());
        drop(sample);
        match synchronize(usage, &mut table, &cluster_id, began >= due).await {
            Ok(()) => {
                usage.set_history_error(None);
                if began >= due {
                    due = began + interval;
                }
                tokio::time::sleep_until(due).await;
            }
            Err(error) => {
                if usage.latest().history_error.is_none() {
                    tracing::warn!(%error, "cannot save the usage history; the latest history is kept in memory");
                }
                let message = format!("cannot save the usage history: {error}");
                let concern = undb_runtime::Concern::warning("usage history", message.clone());
                undb_runtime::Concerns::of_process().note(concern, 2 * interval.min(RETRY_INTERVAL_MAX));
                usage.set_history_error(Some(message));
                tokio::time::sleep(interval.min(RETRY_INTERVAL_MAX)).await;
            }
        }
    }
}

async fn synchronize(
    usage: &Usage,
    table: &mut HistoryTable,
    cluster_id: &str,
    is_save_due: bool,
) -> Result<(), HistoryError> {
    let opened = table.open(cluster_id, is_save_due).await;
    usage.set_storage(opened.as_ref().ok().cloned().flatten());
    opened?;
    if is_save_due {
        usage.save().await?;
    }
    usage.load().await?;
    blocking(usage, Usage::refresh_forecasts).await;
    Ok(())
}

/// Forecasts from the present usage and the stored history, without a running planner. It writes nothing.
///
/// With `only_table`, only the history of that table is read, and the result has no StoreClusters. The flag in the result is
/// false if the history table does not exist.
pub fn forecast_once(
    options: Options,
    history_table: String,
    only_table: Option<String>,
) -> BoxFuture<'static, Result<(Forecasts, bool), HistoryError>> {
    Box::pin(async move {
        let mut response = Admin::new(&options)?.read_usage(0).await?;
        if let Some(name) = only_table {
            response.tables.retain(|table| table.name == name && !table.is_system);
            response.stores.clear();
            if response.tables.is_empty() {
                return Err(undb_sdk::Error::TableNotFound { table: name }.into());
            }
        }
        let (usage, has_history) = load_once(options, history_table, response).await?;
        usage.refresh_forecasts();
        Ok((Forecasts::clone(&usage.forecasts()), has_history))
    })
}

/// Reads the stored history of the tables and stores in `response`. The flag is false if the history table does not exist.
pub fn load_once(
    options: Options,
    history_table: String,
    response: v1::ReadUsageResponse,
) -> BoxFuture<'static, Result<(Usage, bool), HistoryError>> {
    Box::pin(async move {
        let usage = Usage::new(crate::CALL_TIMEOUT);
        usage.set_storage(HistoryTable::new(options, history_table).open(&response.cluster_id, false).await?);
        usage.add(response);
        usage.load().await?;
        let has_history = usage.storage().is_some();
        Ok((usage, has_history))
    })
}
