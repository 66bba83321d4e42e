//! Merges the plain puts, or the increments, that have waited for one key into a single write.
//!
//! The write reads nothing and has no condition, so it cannot conflict with another proxy. The commands take effect at one
//! moment in their order of arrival, and only the last value is stored, so no version ever has two values.

use super::{Job, write_all};
use crate::Failure;
use crate::command::{Outcome, top};
use crate::resp::Reply;
use bytes::Bytes;
use futures::future::join_all;
use undb_sdk::{Batch, ErrorCode, Mutation, merged_writes};

/// Returns true if the write was not applied, and another value or amount may be accepted. A quota or a full disk would
/// refuse every command of the group, and each attempt could wait for the quota until its deadline.
fn refuses_value(failure: &Failure) -> bool {
    matches!(failure.1, ErrorCode::InvalidArgument | ErrorCode::TooLarge)
}

/// Writes the last value that the store accepts. The earlier ones count as overwritten.
pub(super) async fn puts(jobs: &[Job]) -> Vec<Outcome> {
    let mut outcomes = Vec::with_capacity(jobs.len());
    for (earlier, job) in jobs.iter().enumerate().rev() {
        let outcome = merged_writes(earlier > 0, (job.work)(job.cx.clone())).await;
        if !outcome.as_ref().is_err_and(refuses_value) {
            outcomes.resize(jobs.len(), outcome);
            break;
        }
        outcomes.push(outcome);
    }
    outcomes.reverse();
    outcomes
}

/// Writes the puts of several pipelines in one transaction. If that fails without effect, each pipeline tries its own.
pub(super) async fn pipelines(jobs: &[Job]) -> Vec<Outcome> {
    let write = |jobs: &[Job]| {
        let (cx, puts) = (jobs[0].cx.clone(), jobs.iter().flat_map(|job| job.puts.iter().cloned()).collect());
        async move { cx.put_in_order(puts).await.map(|()| Reply::OK) }
    };
    if jobs.is_empty() {
        return Vec::new();
    }
    match write(jobs).await {
        Err(failure)
            if jobs.len() > 1 && !matches!(failure.1, ErrorCode::Ambiguous | ErrorCode::QuotaExceeded) =>
        {
            join_all(jobs.chunks(1).map(write)).await
        }
        outcome => vec![outcome; jobs.len()],
    }
}

/// Adds amounts of one sign. If their sum is refused, each is added separately, so that only the right commands fail.
pub(super) async fn increments(key: &Bytes, jobs: &[Job]) -> Vec<Outcome> {
    match add_sum(key, jobs).await {
        Ok(outcomes) => outcomes,
        Err(failure) if jobs.len() > 1 && refuses_value(&failure) => {
            let mut outcomes = Vec::with_capacity(jobs.len());
            for job in jobs.chunks(1) {
                outcomes.extend(add_sum(key, job).await.unwrap_or_else(|failure| vec![Err(failure)]));
            }
            outcomes
        }
        Err(failure) => vec![Err(failure); jobs.len()],
    }
}

async fn add_sum(key: &Bytes, jobs: &[Job]) -> Result<Vec<Outcome>, Failure> {
    let sum =
        jobs.iter().try_fold(0, |sum: i64, job| sum.checked_add(job.amount)).ok_or(Failure::OVERFLOW)?;
    let cx = &jobs[0].cx;
    let write = async { cx.keys.write(Batch::new().and(Mutation::increment(top(key), sum))).await };
    let last = match merged_writes(jobs.len() > 1, write).await {
        // The store adds only to plain values, but a value with a content type is a string too.
        Err(failure) if failure == Failure::WRONG_TYPE => return Ok(write_all(jobs).await),
        outcome => outcome?.change().ok_or(Failure::INTERRUPTED)?.number,
    };
    let mut number = last.wrapping_sub(sum);
    let reply = |job: &Job| {
        number = number.wrapping_add(job.amount);
        Ok(Reply::Int(number))
    };
    Ok(jobs.iter().map(reply).collect())
}
