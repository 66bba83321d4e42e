//! Recovers a table's TTL, change retention, restore fence and link role from shards that are newer than the metadata.
//!
//! A rebuild does this for the stores that respond. The planner does it for stores that return later, and for metadata that
//! was restored from an older copy of its directories.
//!
//! ## Invariants
//! - A recovered table has exactly the role that its shards have, so a recovery never makes a site writable.
//! - A link continues only if its fence is unchanged, which proves that no forced failover, repair or removal was forgotten.
//!   Any other link is *lost*: it keeps the role and exchanges nothing, like a removed link, and has no spec.

use crate::State;
use crate::apply::link::role_of;
use crate::migration::mutable_options;
use undb_proto::v1::{self, LinkRecord, LinkStage, TableState};
use undb_spec::{ChangesSpec, Object};
use undb_types::{LinkRole, site_of};

/// Gives a table the options that a shard has applied at `revision`.
pub(crate) fn adopt(table: &mut v1::TableRecord, revision: u64, reported: &v1::ReportedOptions) {
    table.options_revision = revision;
    let options = table.options.get_or_insert_default();
    (options.ttl_ms, options.change_retention_ms) = (reported.ttl_ms, reported.change_retention_ms);
    let has_other_restore =
        std::mem::replace(&mut options.restore_fence, reported.restore_fence) != reported.restore_fence;
    if role_of(table) != reported.link {
        table.link = reported.link.map(|role| link_with_role(table, role));
    }
    if let Ok(Object::Table(mut object)) = undb_spec::parse_stored(&table.spec_json) {
        write_spec(table, &mut object.spec);
        if has_other_restore {
            // Resuming a restore that has ended would overwrite newer records.
            object.metadata.annotations.remove(undb_spec::RESTORING);
        }
        table.spec_json = Object::Table(object).to_json();
    }
}

/// Copies the TTL and the change retention of a table into its spec.
pub(crate) fn write_spec(table: &v1::TableRecord, spec: &mut undb_spec::TableSpec) {
    let (ttl_ms, retention_ms) = mutable_options(table);
    spec.ttl_seconds = ttl_ms / 1000;
    spec.changes = (retention_ms > 0).then_some(ChangesSpec { retention_seconds: retention_ms / 1000 });
}

fn link_with_role(table: &v1::TableRecord, role: v1::LinkRole) -> LinkRecord {
    let LinkRole { site, access, term, fence } = role.into();
    let has_only_switched = |link: &&LinkRecord| link.stage() == LinkStage::Ready && link.fence == fence;
    let Some(known) = table.link.as_ref().filter(has_only_switched) else {
        let (name, stage) = (table.name.clone(), LinkStage::Removed.into());
        return LinkRecord {
            name,
            stage,
            site: site.into(),
            term,
            fence,
            role: Some(role),
            ..Default::default()
        };
    };
    let (opened_term, former_primaries) = match access.is_primary() {
        true => (term, 0),
        false => (0, known.former_primaries | 1 << site_of(known.term)),
    };
    LinkRecord { term, opened_term, former_primaries, role: Some(role), ..known.clone() }
}

/// Describes the lost link of a table, if it has one.
pub(crate) fn lost_link(table: &v1::TableRecord) -> Option<String> {
    let link =
        table.link.as_ref().filter(|link| link.is_lost() && table.state() != TableState::TableDeleted)?;
    let role = match LinkRole::from(link.role?).access {
        access if access.is_primary() => "the primary",
        access if access.is_active() => "a secondary",
        _ => "a standby",
    };
    Some(format!(
        "table {0} is {role} of a link that was lost with the metadata, and is not replicated; link it again \
         (docs/operate/disaster-recovery.md), or make it independent with `undb link remove {0} --writable`",
        table.name
    ))
}

impl State {
    /// Returns the name and a message for each table whose link was lost with the metadata.
    pub fn lost_links(&self) -> impl Iterator<Item = (&str, String)> {
        self.tables().filter_map(|table| Some((table.name.as_str(), lost_link(table)?)))
    }
}
