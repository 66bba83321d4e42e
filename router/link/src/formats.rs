//! Lets a linked table use the stored forms of a new level once every site can read them (docs/internals/conversions.md).

use crate::remote::Remote;
use crate::site::Linked;
use crate::{Error, Result};
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::conversion_step::Step;
use undb_proto::v1::{Empty, LinkRecord, LinkStage, SiteState};
use undb_sdk::Table;
use undb_types::FORMAT_LEVEL;

/// Covers the age of the reports of the lag, and the time in which writers hear of the new level.
const MARGIN: Duration = Duration::from_secs(10);

/// What the link process knows about the format of its table.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Format {
    pub cluster_level: u32,
    pub level: u32,
    pub awaits_sweep: bool,
}

/// Refuses a site that could not read the records of this site's table.
pub(crate) fn check_site(own: &Linked, other: &SiteState) -> Result<()> {
    // The table of a pending link is empty, or the link is about to take it as the origin.
    let is_joining = own.record.stage() == LinkStage::Pending;
    if own.format.level >= FORMAT_LEVEL && other.cluster_level < FORMAT_LEVEL && !is_joining {
        return Err(Error::Invalid(format!(
            "the table at site {} has format level {FORMAT_LEVEL}, which the other site's cluster cannot read yet; upgrade that \
             cluster, and finalize the upgrade",
            own.record.site
        )));
    }
    Ok(())
}

/// Says why two tables cannot be linked, if only one of them may have keys under hash tags. Linked sites convert one after the other.
pub(crate) fn other_key_form(
    linked: &Linked,
    own: &SiteState,
    other: &SiteState,
    record: &LinkRecord,
) -> Option<&'static str> {
    let is_joining = [&linked.record, record].iter().any(|link| link.stage() == LinkStage::Pending);
    let have_begun = own.format_level.max(other.format_level) >= FORMAT_LEVEL;
    if is_joining && (own.is_converting_keys || other.is_converting_keys) {
        return Some(
            "one of the two tables is still moving its keys with hash tags; the link starts when that has ended",
        );
    }
    (own.hash_tags != other.hash_tags && !linked.spec.ignore_hash_tags && (is_joining || !have_begun)).then_some(
        "only one of the two tables still stores keys under their hash tags; finalize the upgrade at both sites before \
         you link them, or set spec.ignoreHashTags if no key has a {tag}",
    )
}

/// Takes the steps of the table's conversion that depend on the other sites. `began` is when the present wait began.
pub(crate) async fn advance(
    linked: &Linked,
    table: &Table,
    remotes: &[Remote],
    began: &mut Option<Instant>,
) -> Result<()> {
    let Format { cluster_level, level, awaits_sweep } = linked.format;
    let states: Option<Vec<&SiteState>> =
        remotes.iter().map(|remote| Some(&remote.greeting.as_ref().ok()?.state)).collect();
    let Some(states) = states.filter(|_| linked.is_ready() && cluster_level >= FORMAT_LEVEL) else {
        return Ok(());
    };
    if level < FORMAT_LEVEL {
        if states.iter().all(|state| state.cluster_level >= FORMAT_LEVEL) {
            table.step_conversion(Step::Begin(Empty {})).await?;
        }
    } else if awaits_sweep {
        if states.iter().any(|state| state.format_level < FORMAT_LEVEL) {
            return Ok(());
        }
        // A plain write of another site can meet a hash only if that site had not received the hash yet. Once the hashes have
        // travelled there, and its writes back, the sweep cannot overwrite such a write. Nor is a write of a tagged key in transit then.
        let there = states.iter().try_fold(0, |lag_ms, state| Some(state.lag_ms?.max(lag_ms)));
        let round_trip =
            there.zip(linked.lag_ms()).map(|(there, back)| Duration::from_millis(there + back) + MARGIN);
        let waited = began.get_or_insert_with(Instant::now).elapsed();
        if !linked.record.is_active || round_trip.is_some_and(|round_trip| round_trip < waited) {
            table.step_conversion(Step::AllowSweep(Empty {})).await?;
            *began = None;
        }
    } else if table.key_conversion().is_some() && states.iter().any(has_converted_keys) {
        // This site reads both forms of a key until the last move has arrived.
        let waited = began.get_or_insert_with(Instant::now).elapsed();
        if linked.lag_ms().is_some_and(|lag_ms| Duration::from_millis(lag_ms) + MARGIN < waited) {
            table.step_conversion(Step::FollowPrimary(Empty {})).await?;
        }
    } else {
        *began = None;
    }
    Ok(())
}

fn has_converted_keys(state: &&SiteState) -> bool {
    !state.hash_tags && !state.is_converting_keys
}
