//! Lets a linked table use the stored forms of a new level once every site can read them (docs/internals/conversions.md).

use crate::remote::Remote;
use crate::site::Linked;
use crate::{Error, Result};
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::conversion_step::Step;
use undb_proto::v1::{Empty, LinkStage, SiteState};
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

/// Takes the steps of the table's conversion that depend on the other sites. `began` is when the new level was first seen.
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
        // A plain write of another site can meet a hash only if that site had not received the hash yet. Once the hashes have
        // travelled there, and its writes back, the sweep cannot overwrite such a write.
        let there = states.iter().try_fold(0, |lag_ms, state| Some(state.lag_ms?.max(lag_ms)));
        let round_trip =
            there.zip(linked.lag_ms()).map(|(there, back)| Duration::from_millis(there + back) + MARGIN);
        let waited = began.get_or_insert_with(Instant::now).elapsed();
        if !linked.record.is_active || round_trip.is_some_and(|round_trip| round_trip < waited) {
            table.step_conversion(Step::AllowSweep(Empty {})).await?;
        }
    }
    Ok(())
}
