//! The next step of a link: accepting its spec, filling the table, and becoming the primary.

use crate::Result;
use crate::peer::Greeting;
use crate::serve::seal;
use crate::site::{Linked, Site, present_ms};
use crate::worker::Remote;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::change_link_request::Change;
use undb_proto::v1::{self, LinkRecord, LinkStage};
use undb_sdk::{ChangeCursor, Table};
use undb_types::{KeyRange, Positions, site_of, term_epoch};

const SEAL_WAIT: Duration = Duration::from_secs(2);
/// A forced failover first tries for this long to lose nothing.
const FORCE_AFTER: Duration = Duration::from_secs(2);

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

/// Takes the next step, and returns what the link is waiting for. `term_age` is how long the term has been known.
pub(crate) async fn advance(
    site: &Site,
    linked: &Linked,
    table: &Table,
    remotes: &[Remote],
    term_age: Duration,
) -> Result<String> {
    let step = match linked.record.stage() {
        LinkStage::Pending => accept(linked, table, remotes).await?,
        LinkStage::Sealing => match seal(table, linked.record.term, Instant::now() + SEAL_WAIT).await? {
            Some((_, 0)) => Step::Record(Change::Enter(LinkStage::Copying.into())),
            Some(_) => Step::Record(Change::Enter(LinkStage::NeedsRepair.into())),
            None => Step::Wait("not every shard has stopped taking writes yet".into()),
        },
        LinkStage::Copying => join(linked, table, remotes).await?,
        _ if is_opening(linked) => open(linked, remotes, term_age),
        _ => Step::Wait(String::new()),
    };
    match step {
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
    if greetings.iter().all(|(_, other)| other.record.origin == 0) {
        if let Some((name, other)) = greetings.iter().find(|(_, other)| other.record.term != own.term) {
            let (primary, epoch) =
                (linked.spec.site_name(site_of(other.record.term)), term_epoch(other.record.term));
            return Ok(Step::Wait(format!(
                "site {name} has another spec.primary: site {primary} in epoch {epoch}"
            )));
        }
        if u32::from(site_of(own.term)) != own.site {
            return Ok(Step::Wait("the primary site has not accepted the link yet".into()));
        }
        let first = LinkRecord {
            origin: rand::random::<u64>().max(1),
            joined_ms: present_ms(table).await?,
            ..Default::default()
        };
        return Ok(Step::Record(Change::Accept(first)));
    }
    let whole = greetings.iter().filter(|(_, other)| other.record.stage() == LinkStage::Ready);
    let Some((name, source)) = whole.max_by_key(|(_, other)| other.record.data_term) else {
        return Ok(Step::Wait("no other site has a complete copy of the table".into()));
    };
    if table.change_bounds(&KeyRange::all(), false).await?.iter().any(|(_, bounds)| bounds.keys > 0) {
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
    if sources.is_empty() || sources.iter().any(|remote| remote.progress.lock().bookmark.watermark_ms == 0) {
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
    let (own, primary) = (&linked.record, &linked.spec.primary);
    let Some(reason) = remotes.iter().find_map(|remote| Some((&remote.site.name, unsealed(linked, remote)?)))
    else {
        return Step::Record(Change::Open(v1::OpenLink { term: own.term, ..Default::default() }));
    };
    let is_forced =
        primary.force && primary.site == linked.spec.site && primary.epoch == term_epoch(own.term);
    if !is_forced || term_age < FORCE_AFTER {
        return Step::Wait(format!("site {}: {}", reason.0, reason.1));
    }
    let former = remotes.iter().filter(|remote| own.former_primaries & 1 << remote.site.id != 0);
    let watermark_ms = former.map(|remote| remote.progress.lock().bookmark.watermark_ms).min().unwrap_or(0);
    Step::Record(Change::Open(v1::OpenLink { term: own.term, is_forced: true, watermark_ms }))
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
    let why = match remote.seal.as_ref().filter(|(term, _)| *term == linked.record.term) {
        _ if !other.has_same_sites => "its spec.sites lists other sites",
        None => "it has not stopped taking writes yet",
        Some((_, seal)) if linked.can_read(&other.record) && !has_read(remote, seal) => {
            match linked.spec.paused {
                true => "its last writes cannot arrive while this site is paused; run `undb link resume`",
                false => "its last writes have not arrived yet",
            }
        }
        Some(_) => return None,
    };
    Some(why.into())
}

fn has_read(remote: &Remote, seal: &Positions) -> bool {
    let Ok(cursor) = remote.progress.lock().bookmark.cursor.parse::<ChangeCursor>() else { return false };
    seal.spans()
        .all(|(range, last)| cursor.positions().within(&range).is_some_and(|read| read.lowest() >= last))
}
