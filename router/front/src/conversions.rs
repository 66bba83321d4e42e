//! Sweeps the tables that have records in older forms, one at a time (docs/internals/conversions.md).
//!
//! The metadata assigns each sweep to one process, and keeps its position, so another process continues after a crash.

use crate::surveys::read_tables;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use undb_proto::v1::conversion_step::Step;
use undb_proto::v1::{ConversionResponse, SurveyRequest, SweepProgress};
use undb_sdk::hash_tags::{describe_conflicts, named};
use undb_sdk::{Client, Key, Record, ScanOptions, Table};

const CLAIM_INTERVAL: Duration = Duration::from_secs(5);
/// It is a third of the time for which a claim lasts.
const ADVANCE_INTERVAL: Duration = Duration::from_secs(10);
const PAGE_LEN: u32 = 2000;
/// After each page the sweep pauses for as long as that has taken, up to this time.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A page that fails for a passing reason is tried this often before the sweep moves on.
const ATTEMPTS_MAX: u32 = 20;

/// What has become of the values of one page.
#[derive(Default)]
pub struct Converted {
    /// How many were converted.
    pub count: u64,
    /// Why one was not, and whether that may pass soon.
    pub problem: Option<(String, bool)>,
}

/// Converts what a page of a scan shows. The records have no values, and converting a page again must do no harm.
pub type Converter = Box<dyn Fn(Table, Vec<(Key, Record)>) -> BoxFuture<'static, Converted> + Send + Sync>;

/// Surveys and sweeps tables for as long as the process runs. The client must have a token of the cluster.
pub async fn convert_tables(client: Client, converter: Converter) {
    let process = rand::random();
    // A long survey must not delay a search, for which scans are waiting.
    tokio::join!(
        read_tables(&client, SurveyRequest { process, ..Default::default() }),
        read_tables(&client, SurveyRequest { process, is_search: true, ..Default::default() }),
        sweep_tables(&client, process, &converter)
    );
}

async fn sweep_tables(client: &Client, process: u64, converter: &Converter) {
    loop {
        let swept = match client.claim_conversion(process).await {
            Ok(Some(claim)) => sweep(client, converter, claim).await.map(|()| true),
            other => other.map(|_| false),
        };
        if !swept
            .inspect_err(|error| tracing::debug!(%error, "a conversion is continued later"))
            .unwrap_or(false)
        {
            sleep(CLAIM_INTERVAL).await;
        }
    }
}

async fn sweep(client: &Client, converter: &Converter, claim: ConversionResponse) -> undb_sdk::Result<()> {
    let table = client.table(&claim.table).await?.reading_raw().at_this_site().pinned();
    let format = claim.format.unwrap_or_default();
    let has_same_conversion = table.key_conversion().unwrap_or(0) == claim.key_conversion;
    if table.id() != claim.table_id || table.format_level() < format.level || !has_same_conversion {
        // The route is out of date. This process gets the same claim again.
        sleep(CLAIM_INTERVAL).await;
        return Ok(());
    }
    let progress = Mutex::new(format.progress.unwrap_or_default());
    let keep_claim = async {
        loop {
            sleep(ADVANCE_INTERVAL).await;
            let saved = progress.lock().clone();
            table.step_conversion(Step::Advance(saved)).await?;
        }
    };
    tokio::select! {
        swept = convert_pages(&table, converter, &progress) => swept?,
        lost = keep_claim => return lost,
    }
    let progress = progress.lock().clone();
    tracing::info!(
        table = claim.table,
        progress.examined,
        progress.converted,
        progress.problem,
        "swept a table"
    );
    table.step_conversion(Step::Finish(progress)).await
}

async fn convert_pages(
    table: &Table,
    converter: &Converter,
    progress: &Mutex<SweepProgress>,
) -> undb_sdk::Result<()> {
    let moves_keys = table.key_conversion().is_some();
    let stored = if moves_keys { table.for_converter() } else { table.clone() };
    let mut conflicts = Vec::new();
    loop {
        let (began, from) = (Instant::now(), progress.lock().position.clone());
        let options = ScanOptions::all().keys_only().page_len(PAGE_LEN);
        let mut scan = stored.scan(if from.is_empty() { options } else { options.resume(from) })?;
        let mut page = scan.next_page().await?.unwrap_or_default();
        if moves_keys {
            let moved = table.move_page(&page).await?;
            page.iter_mut().for_each(|(key, _)| *key = named(std::mem::take(key)));
            page.retain(|(key, _)| !moved.conflicts.contains(&key.hash));
            progress.lock().converted += (moved.names.len() - moved.conflicts.len()) as u64;
            if !moved.conflicts.is_empty() {
                conflicts.extend(moved.conflicts);
                conflicts.dedup();
                progress.lock().problem = format!(
                    "it has {}",
                    describe_conflicts(table.name(), conflicts.len() as u64, &conflicts)
                );
            }
        }
        for attempt in 1..=ATTEMPTS_MAX {
            let Converted { count, problem } = converter(table.clone(), page.clone()).await;
            progress.lock().converted += count;
            match problem {
                Some((_, true)) if attempt < ATTEMPTS_MAX => sleep(PAUSE_MAX).await,
                problem => {
                    let first = &mut progress.lock().problem;
                    if first.is_empty() {
                        *first = problem.unwrap_or_default().0;
                    }
                    break;
                }
            }
        }
        progress.lock().examined += page.len() as u64;
        let Some(next) = scan.position() else { return Ok(()) };
        progress.lock().position = next;
        sleep(began.elapsed().min(PAUSE_MAX)).await;
    }
}
