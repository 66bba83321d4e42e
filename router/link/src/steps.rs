//! The next step of a link: accepting its spec, filling the table, and becoming the primary.
//!
//! ## Joining
//!
//! A link stays `Pending`, without any effect on the table, until all sites confirm each other's names, ids, mode and
//! partitioning. The first primary then chooses a random *origin*, which keeps unrelated tables of the same name apart. Any
//! other site stops its writes, checks that it is empty, and reads the stream from the start. Its peers read it only from the
//! time at which it joined.
//!
//! ## Switchover
//!
//! A *term* is an epoch together with the id of its primary, and the highest term that any site has heard wins.
//!
//! 1. Each site records the new term. Its shards apply it through their logs, and refuse writes from then on. This is the
//!    *seal*.
//! 2. The new primary asks every other site for the position of the last change of each sealed key range.
//! 3. When its cursors have passed all of them, it records that it has opened this term, and its shards take writes.
//!
//! It needs the seals of all sites, because with the old primary's alone, two overlapping switchovers could open two sites. A
//! split inherits the seal, and a merge keeps the newer role.
//!
//! A write is refused only when it is applied, after the lookup of its request id. The refusal therefore proves that no earlier
//! attempt took effect, and the SDK can send the write to the other site. Reads check the role after the read barrier. Clients
//! learn the primary from the routes of the sites that they were configured with, and never from an address in an error.

use crate::Result;
use crate::ledger::{replace_mark, table_marks};
use crate::peer::Greeting;
use crate::pull::Inbound;
use crate::remote::Remote;
use crate::serve::seal;
use crate::site::{Linked, Site, credible_watermark_ms, now_ms, present_ms};
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::change_link_request::Change;
use undb_proto::v1::{self, LinkRecord, LinkStage};
use undb_sdk::Table;
use undb_types::{KeyRange, LinkMark, LinkMarks, first_stamp_at, site_of, term_epoch};

const SEAL_WAIT: Duration = Duration::from_secs(2);
/// A forced failover first tries for this long to lose nothing.
const FORCE_AFTER: Duration = Duration::from_secs(2);
/// A forced failover waits for this long for an unsettled site, whose link process may only have to finish a write.
const REFUSE_AFTER: Duration = Duration::from_secs(10);
/// It waits for this long for the watermark of a third site, which an idle table sends only every few seconds.
const REFUSE_RELAYED_AFTER: Duration = Duration::from_secs(30);
const RELAYED: &str = "has relayed writes of the old primary, and may not have sent all parts of their transactions yet. Let it \
    catch up, or fail over with --accept-damage (spec.primary.acceptDamage)";
const REFUSED: &str = "the forced failover was refused, and has become a planned switchover. To force it again, repeat `undb link \
    failover`, or raise spec.primary.epoch";

/// Says why an unsettled site does not take over, and what forcing it would do.
pub const DAMAGE: &str = "this site has applied only a part of a catch-up, or has not caught up since a repair or a forced \
    recovery, so Redis values, transactions and graphs that changed \
    after the watermark may be incomplete, including their older content. Let it catch up, fail over to another site, or restore a \
    backup. To use the table as it is, fail over with --accept-damage (spec.primary.acceptDamage)";

/// What to do about a link.
pub(crate) enum Step {
    Record(Change),
    /// With the reason, which is empty if nothing is under way.
    Wait(String),
}

/// Returns true while this site is named as the primary and does not serve yet.
pub(crate) fn is_opening(linked: &Linked) -> bool {
    linked.is_ready() && !linked.is_primary() && u32::from(site_of(linked.record.term)) == linked.record.site
}

/// Returns true if this site may hold parts of values or transactions, as far as its streams know.
pub(crate) fn is_unsettled(linked: &Linked, remotes: &[Remote]) -> bool {
    let is_partial = |remote: &Remote| {
        let (progress, own) = (remote.progress(), &linked.record);
        // A recovered shard is behind the other shards until it has read its changes again.
        let is_rolled_back = own.recovered_ms > own.joined_ms.max(progress.watermark_ms);
        progress.is_unsettled || (is_rolled_back && linked.may_be_primary(remote.site.id))
    };
    linked.is_ready() && !linked.is_primary() && remotes.iter().any(is_partial)
}

/// Takes the next step, and returns what the link is waiting for. `term_age` is how long the term has been known.
pub(crate) async fn advance(
    site: &Site,
    linked: &Linked,
    table: &Table,
    inbound: &Inbound,
    remotes: &[Remote],
    term_age: Duration,
) -> Result<String> {
    let step = match linked.record.stage() {
        LinkStage::Pending => accept(linked, table, remotes).await?,
        LinkStage::Sealing => match seal(table, linked.record.term, Instant::now() + SEAL_WAIT).await? {
            Some((_, 0)) => {
                // The marks of an earlier link do not describe an empty table.
                for other in table_marks(table).await?.sites.into_keys() {
                    replace_mark(table, other, linked.record.fence, LinkMark::default()).await?;
                }
                Step::Record(Change::Enter(LinkStage::Copying.into()))
            }
            Some(_) => Step::Record(Change::Enter(LinkStage::NeedsRepair.into())),
            None => Step::Wait("not every shard has stopped taking writes yet".into()),
        },
        LinkStage::Copying => join(linked, table, remotes).await?,
        _ if is_opening(linked) => open(linked, remotes, term_age),
        _ => Step::Wait(String::new()),
    };
    match step {
        Step::Record(Change::Open(mut open)) => {
            let _between_groups = inbound.writing.write().await;
            let accepts_damage = is_forced(linked) && linked.spec.primary.accept_damage;
            // A planned switchover has read everything, unless the former primary was removed from the link.
            let is_relevant = |other: u8| open.is_forced || linked.may_be_primary(other);
            let marks = match accepts_damage {
                // The last resort must also work while a shard is unavailable.
                true => table_marks(table).await.unwrap_or_default(),
                false => table_marks(table).await?,
            };
            let is_partial = marks.sites.iter().any(|(other, mark)| mark.is_unsettled && is_relevant(*other));
            if !accepts_damage && (is_partial || is_unsettled(linked, remotes)) {
                // If it stayed forced, it could discard writes of the old primary as soon as that returns.
                if open.is_forced && term_age >= REFUSE_AFTER {
                    site.change(linked, Change::RefusedTerm(open.term)).await?;
                }
                return Ok(DAMAGE.into());
            }
            if open.is_forced {
                open.watermark_ms = failover_watermark_ms(linked, remotes, &marks);
                let relay = unfinished_relay(linked, remotes, &marks, open.watermark_ms, term_age);
                if let Some(remote) = relay.filter(|_| !accepts_damage) {
                    if term_age >= REFUSE_RELAYED_AFTER {
                        site.change(linked, Change::RefusedTerm(open.term)).await?;
                    }
                    return Ok(format!("site {} {RELAYED}", remote.site.name));
                }
                remotes.iter().for_each(Remote::end_stream);
            }
            site.change(linked, Change::Open(open)).await.map(|_| String::new())
        }
        Step::Record(change) => site.change(linked, change).await.map(|_| String::new()),
        Step::Wait(reason) => Ok(reason),
    }
}

/// The table stays as it is until every site has confirmed the spec.
async fn accept(linked: &Linked, table: &Table, remotes: &[Remote]) -> Result<Step> {
    let mut greetings: Vec<(&str, &Greeting)> = Vec::new();
    for remote in remotes {
        match &remote.greeting {
            Ok(greeting) => greetings.push((&remote.site.name, greeting)),
            Err(why) => return Ok(Step::Wait(format!("site {}: {why}", remote.site.name))),
        }
    }
    let own = &linked.record;
    let is_new = greetings.iter().all(|(_, other)| other.record.origin == 0);
    let has_records = !is_new
        && table.change_bounds(&KeyRange::all(), false).await?.iter().any(|(_, bounds)| bounds.keys > 0);
    // All sites take this one for the primary, but its table was replaced, for example from a backup. It begins a new history.
    let is_replaced = has_records
        && linked.takes_all_writes()
        && greetings.iter().all(|(_, other)| u32::from(site_of(other.record.term)) == own.site);
    if is_new || is_replaced {
        if let Some((name, other)) = greetings.iter().find(|(_, other)| other.record.term != own.term) {
            let (primary, epoch) =
                (linked.spec.site_name(site_of(other.record.term)), term_epoch(other.record.term));
            return Ok(Step::Wait(format!(
                "site {name} has another spec.primary: site {primary} in epoch {epoch}; apply the TableLink with the same site and epoch everywhere"
            )));
        }
        if u32::from(site_of(own.term)) != own.site {
            return Ok(Step::Wait("the primary site has not accepted the link yet".into()));
        }
        if !linked.takes_all_writes() {
            return Ok(Step::Wait(format!(
                "the table is a standby at this site, and may lack writes; name the primary in spec.primary, or first run `undb link remove {} --writable`",
                table.name()
            )));
        }
        let first = LinkRecord {
            origin: rand::random::<u64>().max(1),
            joined_ms: present_ms(table).await?,
            ..Default::default()
        };
        return Ok(Step::Record(Change::Accept(first)));
    }
    let whole = greetings.iter().filter(|(_, other)| other.record.stage() == LinkStage::Ready);
    let newest = whole.max_by_key(|(_, other)| (other.record.data_term, other.record.last_recovery()));
    let Some((name, source)) = newest else {
        return Ok(Step::Wait("no other site has a complete copy of the table".into()));
    };
    if has_records {
        return Ok(Step::Wait(format!(
            "table {0} has records or tombstones at this site; link a new table, or replace its content with `undb link \
             repair {0} --from {name} --save FILE`",
            table.name()
        )));
    }
    Ok(Step::Record(Change::Accept(LinkRecord { joined_ms: 0, ..source.record.clone() })))
}

/// The copy is complete when the stream of every site that has the table has caught up once.
async fn join(linked: &Linked, table: &Table, remotes: &[Remote]) -> Result<Step> {
    let is_source =
        |remote: &&Remote| remote.greeting.as_ref().is_ok_and(|other| linked.can_read(&other.record));
    let sources: Vec<&Remote> = remotes.iter().filter(is_source).collect();
    if sources.is_empty() || sources.iter().any(|remote| remote.progress().watermark_ms == 0) {
        return Ok(Step::Wait("the initial copy is under way".into()));
    }
    Ok(Step::Record(Change::Join(LinkRecord {
        joined_ms: present_ms(table).await?,
        ..linked.record.clone()
    })))
}

/// A planned switchover needs the seal of every other site, and all changes before it. With the seal of the old primary alone,
/// two overlapping switchovers could open two sites.
fn open(linked: &Linked, remotes: &[Remote], term_age: Duration) -> Step {
    let own = &linked.record;
    let Some(reason) = remotes.iter().find_map(|remote| Some((&remote.site.name, unsealed(linked, remote)?)))
    else {
        return Step::Record(Change::Open(v1::OpenLink { term: own.term, ..Default::default() }));
    };
    if !is_forced(linked) && own.has_refused_failover() {
        let damage = if is_unsettled(linked, remotes) { format!("; {DAMAGE}") } else { String::new() };
        return Step::Wait(format!("{REFUSED}{damage}; site {}: {}", reason.0, reason.1));
    }
    if !is_forced(linked) || term_age < FORCE_AFTER {
        return Step::Wait(format!("site {}: {}", reason.0, reason.1));
    }
    Step::Record(Change::Open(v1::OpenLink {
        term: own.term,
        is_forced: true,
        starts_data_term: true,
        ..Default::default()
    }))
}

/// Returns the time before which this site has every write of the former primaries. A process that has just started may know
/// less than the marks.
fn failover_watermark_ms(linked: &Linked, remotes: &[Remote], marks: &LinkMarks) -> u64 {
    let former = remotes.iter().filter(|remote| linked.record.former_primaries & 1 << remote.site.id != 0);
    let marked_ms = |remote: &Remote| marks.sites.get(&remote.site.id).map_or(0, |mark| mark.watermark_ms);
    let watermarks = former.map(|remote| remote.progress().watermark_ms.max(marked_ms(remote)));
    watermarks.map(|watermark_ms| credible_watermark_ms(watermark_ms, now_ms())).min().unwrap_or(0)
}

/// A third site of an active link relays the records of a transaction one by one. Returns such a site if it is ahead of the former
/// primary's watermark, and this site has not received everything that it had when the failover began.
fn unfinished_relay<'a>(
    linked: &Linked,
    remotes: &'a [Remote],
    marks: &LinkMarks,
    watermark_ms: u64,
    term_age: Duration,
) -> Option<&'a Remote> {
    let began_ms = now_ms().saturating_sub(term_age.as_millis() as u64);
    let is_ahead = |mark: &LinkMark| mark.relayed.plain > first_stamp_at(watermark_ms);
    remotes.iter().filter(|remote| !linked.may_be_primary(remote.site.id)).find(|remote| {
        marks.sites.get(&remote.site.id).is_some_and(is_ahead) && remote.progress().watermark_ms < began_ms
    })
}

fn is_forced(linked: &Linked) -> bool {
    let primary = &linked.spec.primary;
    primary.force
        && primary.site == linked.spec.site
        && primary.epoch == term_epoch(linked.record.term)
        && (primary.accept_damage || !linked.record.has_refused_failover())
}

/// Returns why another site keeps this one from becoming the primary.
fn unsealed(linked: &Linked, remote: &Remote) -> Option<String> {
    let other = match &remote.greeting {
        Ok(other) => other,
        Err(why) => {
            return Some(format!(
                "{why}. If the site is lost, remove it from spec.sites, or force a failover"
            ));
        }
    };
    let (progress, term) = (remote.progress(), linked.record.term);
    let has_read = progress.broken.is_empty()
        && progress.positions.as_ref().is_some_and(|read| progress.is_sealed_at(term, read));
    let is_only_former_primary = linked.record.former_primaries == 1 << remote.site.id;
    let why = match progress.seal.as_ref().filter(|(sealed, _)| *sealed == term) {
        _ if linked.is_unrelated_to(&other.record) => "its table has another history",
        _ if !other.has_same_sites => "its spec.sites lists other sites",
        None => "it has not stopped taking writes yet",
        Some(_) if !linked.record.has_passed(other.record.last_recovery()) => {
            "this site was not repaired after a forced recovery at the primary; repair it, or force a failover"
        }
        Some(_) if is_only_former_primary && !linked.can_read(&other.record) => {
            "it was the primary, but has no complete copy any more; let it finish, or force a failover"
        }
        Some(_) if has_read || !linked.can_read(&other.record) => return None,
        Some(_) if linked.spec.paused => {
            "its last writes cannot arrive while this site is paused; run `undb link resume`"
        }
        Some(_) => "its last writes have not arrived yet",
    };
    Some(why.into())
}
