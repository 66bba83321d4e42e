//! Reads the tables that still use hash tags, and tells cluster control what finalizing the upgrade would meet there
//! (docs/internals/conversions.md). It also searches the tables whose conversion has just begun. It changes no record.

use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use undb_proto::v1::{SurveyRequest, SurveyResponse, SurveyResult};
use undb_sdk::hash_tags::slot;
use undb_sdk::{Client, ScanOptions};

const ROUTE_INTERVAL: Duration = Duration::from_millis(20);
const SHORT_INTERVAL: Duration = Duration::from_millis(500);
/// It is a third of the time for which a claim lasts.
const INTERVAL: Duration = Duration::from_secs(5);
const PAGE_LEN: u32 = 5000;
/// The most names with two values that a report lists.
const NAMED_MAX: usize = 10;
const NAME_BYTES_MAX: usize = 1000;

/// Reads the tables that cluster control assigns to it. `first` says whether they are surveyed or searched.
pub(crate) async fn read_tables(client: &Client, first: SurveyRequest) {
    let mut request = first.clone();
    loop {
        let sent = std::mem::replace(&mut request, first.clone());
        let claim = match client.exchange_survey(sent).await {
            Ok(claim) if !claim.table.is_empty() => claim,
            other => {
                sleep(if other.is_ok_and(|claim| claim.expects_more) { SHORT_INTERVAL } else { INTERVAL })
                    .await;
                continue;
            }
        };
        request.table_id = claim.table_id;
        let keep_claim = async {
            loop {
                sleep(INTERVAL).await;
                let _repeated = client.exchange_survey(request.clone()).await;
            }
        };
        let result = tokio::select! {
            result = survey(client, &claim), if !first.is_search => result,
            result = search(client, &claim), if first.is_search => result.map(|()| SurveyResult::default()),
            never = keep_claim => never,
        };
        request.result = Some(
            result.unwrap_or_else(|error| SurveyResult { problem: error.to_string(), ..Default::default() }),
        );
    }
}

async fn search(client: &Client, claim: &SurveyResponse) -> undb_sdk::Result<()> {
    let table = client.table(&claim.table).await?.at_this_site().pinned_to(claim.table_id);
    let has_route = async {
        while table.key_conversion().is_none() {
            sleep(ROUTE_INTERVAL).await;
        }
    };
    let _fails_without = timeout(INTERVAL, has_route).await;
    table.search_for_tagged_keys().await
}

async fn survey(client: &Client, claim: &SurveyResponse) -> undb_sdk::Result<SurveyResult> {
    let table = client.table(&claim.table).await?.reading_raw().with_stored_keys().at_this_site();
    let mut scan = table.pinned_to(claim.table_id).scan(ScanOptions::all().keys_only().page_len(PAGE_LEN))?;
    let (mut result, mut began) = (SurveyResult::default(), Instant::now());
    while let Some(page) = scan.next_page().await? {
        let found = table.survey_page(&page).await?;
        result.conflict_count += found.conflicts.len() as u64;
        let shortened = found.conflicts.iter().map(|name| name.slice(..name.len().min(NAME_BYTES_MAX)));
        result.conflicts.extend(shortened.take(NAMED_MAX - result.conflicts.len()));
        for prefix in &claim.prefixes {
            let grants_tag =
                found.names.iter().any(|name| slot(name).starts_with(prefix) && !name.starts_with(prefix));
            if grants_tag && !result.tag_prefixes.contains(prefix) {
                result.tag_prefixes.push(prefix.clone());
            }
        }
        // Like a sweep, it pauses for as long as it works.
        sleep(began.elapsed()).await;
        began = Instant::now();
    }
    Ok(result)
}
