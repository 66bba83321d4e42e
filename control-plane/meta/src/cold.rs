//! The cold backup: what people have declared, as rows for an SQL database, and who may write them.
//!
//! ```text
//! head  cluster id, history, incarnation, revision       one row; every write compares it first
//! rows  (kind, name) --> an image with this one record   put one behind the other they are an image again
//! ```
//! Shards are not in it: they change all the time, and the stores know them better (`rebuild`).
//!
//! Each object is a row of `undb_records` (`SELECT spec FROM undb_records WHERE kind = 'table'`), and `undb_head` holds the
//! incarnation and revision. Both tables are created automatically.
//!
//! ## Invariants
//! - Only the history that began a backup writes to it, and never an earlier state than it holds.
//! - A row is deleted only by the incarnation that wrote it. A later one that lacks it may have forgotten it.

use crate::{IdMap, NameMap, State};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1;

/// Of the rows. A build that adds a kind after a release raises it: older ones would delete those rows.
pub const FORMAT_VERSION: u32 = 1;

/// Kind and name; the name of a table or a store is its id.
pub type Key = (String, String);
pub type Rows = BTreeMap<Key, Row>;
/// None: the row goes.
pub type Changes = BTreeMap<Key, Option<Row>>;

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// That has written it.
    pub incarnation: u32,
    /// What a person applied, as JSON, for people who look into the database; may be empty.
    pub spec: String,
    /// A `v1::MetaImage`.
    pub body: Vec<u8>,
}

/// Whose backup it is, and of when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    pub format_version: u32,
    pub cluster_id: String,
    pub history: u64,
    pub incarnation: u32,
    pub revision: u64,
}

/// What differs between two states. Costs by that, if one was a copy of the other. Every kind of record is one line here.
pub fn changes(old: &State, new: &State) -> Changes {
    let mut diff = Diff { old, new, found: Changes::new() };
    diff.by_id("table", |state| &*state.tables, |image| &mut image.tables);
    diff.by_id("store", |state| &*state.stores, |image| &mut image.stores);
    diff.by_name("store_cluster", |state| &state.store_clusters, |image| &mut image.store_clusters);
    diff.by_shared_name("tenant", State::tenants, |image| &mut rights(image).tenants);
    diff.by_shared_name("user", State::users, |image| &mut rights(image).users);
    diff.by_shared_name("access_policy", State::policies, |image| &mut rights(image).policies);
    diff.by_id("audit", |state| &state.rights.acts, |image| &mut rights(image).audit);
    if old.cluster != new.cluster {
        let image = v1::MetaImage { cluster: Some(new.cluster.clone()), ..Default::default() };
        diff.note("cluster", String::new(), Some(image));
    }
    if old.router_groups.revision != new.router_groups.revision {
        let router_groups = Some((*new.router_groups).clone());
        diff.note(
            "router_groups",
            String::new(),
            Some(v1::MetaImage { router_groups, ..Default::default() }),
        );
    }
    diff.found
}

/// What makes these rows those of the state. Costs by all rows.
pub fn differences(kept: &Rows, state: &State) -> Changes {
    let mut wanted = changes(&State::default(), state);
    for (key, row) in kept {
        match wanted.get(key) {
            Some(ours) if ours.as_ref() == Some(row) => _ = wanted.remove(key),
            None if row.incarnation == state.cluster.incarnation => _ = wanted.insert(key.clone(), None),
            Some(_) | None => {}
        }
    }
    wanted
}

impl Head {
    pub fn of(state: &State) -> Self {
        let v1::ClusterRecord { cluster_id, history, incarnation, .. } = state.cluster.clone();
        Self { format_version: FORMAT_VERSION, cluster_id, history, incarnation, revision: state.revision }
    }

    /// Why this build cannot use the backup, if so.
    pub fn unreadable(&self) -> Option<String> {
        (self.format_version > FORMAT_VERSION).then(|| {
            format!(
                "it has format version {}, but this build reads up to {FORMAT_VERSION}; use the build that \
                 wrote it",
                self.format_version
            )
        })
    }

    /// Why the backup with this head must not be written by `writer`, if so.
    pub fn refuses(&self, writer: &Head) -> Option<String> {
        const NEXT: &str = "give this cluster a database of its own";
        if self.cluster_id != writer.cluster_id {
            return Some(format!("it is the backup of cluster {}; {NEXT}", self.cluster_id));
        }
        if self.history != writer.history {
            return Some(format!(
                "it is the backup of an earlier cluster {0}, and this cluster started empty. To restore \
                 the earlier cluster, stop the metadata members, move their directories away, start them, \
                 and run `undb meta recover`; otherwise {NEXT}",
                self.cluster_id
            ));
        }
        let is_newer = (self.incarnation, self.revision) > (writer.incarnation, writer.revision);
        self.unreadable().or_else(|| {
            is_newer.then(|| {
                format!("it holds newer metadata, of incarnation {}; this member is behind", self.incarnation)
            })
        })
    }
}

/// A backup as it was read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Backup {
    /// Without shards.
    pub image: v1::MetaImage,
    /// What earlier incarnations had, and the last one has not.
    pub left_over: v1::MetaImage,
}

impl Backup {
    /// What a backup of this state would hold.
    pub fn of(state: &State) -> Self {
        let rows = changes(&State::default(), state).into_iter().filter_map(|(key, row)| Some((key, row?)));
        Self::decode(&Head::of(state), &rows.collect()).expect("this build has just encoded the rows")
    }

    pub fn decode(head: &Head, rows: &Rows) -> Result<Self, String> {
        head.unreadable().map_or(Ok(()), Err)?;
        let (mut image, mut left_over) = (v1::MetaImage::default(), v1::MetaImage::default());
        for ((kind, name), row) in rows {
            let into = if row.incarnation == head.incarnation { &mut image } else { &mut left_over };
            into.merge(&row.body[..]).map_err(|error| {
                format!(
                    "its row for {kind} {name} is corrupted ({error}); delete the row, and the record is \
                     rebuilt from what the stores report"
                )
            })?;
        }
        let cluster = image.cluster.get_or_insert_default();
        (cluster.cluster_id, cluster.history) = (head.cluster_id.clone(), head.history);
        (cluster.incarnation, image.revision) = (head.incarnation, head.revision);
        Ok(Self { image, left_over })
    }
}

struct Diff<'a> {
    old: &'a State,
    new: &'a State,
    found: Changes,
}

/// Where an image has the records of a kind.
type Place<R> = fn(&mut v1::MetaImage) -> &mut Vec<R>;

impl Diff<'_> {
    fn by_id<R: Clone>(&mut self, kind: &str, of: fn(&State) -> &IdMap<R>, place: Place<R>) {
        let (old, new) = (of(self.old), of(self.new));
        for id in new.changed_since(old) {
            self.note(kind, id.to_string(), new.get(&id).map(|record| alone(record, place)));
        }
    }

    fn by_shared_name<R: Clone + PartialEq>(
        &mut self,
        kind: &str,
        of: fn(&State) -> &NameMap<R>,
        place: Place<R>,
    ) {
        let (old, new) = (of(self.old), of(self.new));
        for name in new.changed_since(old).into_iter().filter(|name| old.get(name) != new.get(name)) {
            self.note(kind, name.clone(), new.get(name).map(|record| alone(record, place)));
        }
    }

    /// For kinds of which there are few: it looks at all.
    fn by_name<R: Clone + PartialEq>(
        &mut self,
        kind: &str,
        of: fn(&State) -> &BTreeMap<String, R>,
        place: Place<R>,
    ) {
        let (old, new) = (of(self.old), of(self.new));
        let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        for name in names.into_iter().filter(|name| old.get(*name) != new.get(*name)) {
            self.note(kind, name.clone(), new.get(name).map(|record| alone(record, place)));
        }
    }

    fn note(&mut self, kind: &str, name: String, image: Option<v1::MetaImage>) {
        let incarnation = self.new.cluster.incarnation;
        let row = image.map(|image| {
            let tables = image.tables.iter().map(|table| &table.spec_json);
            let spec = tables.chain(image.store_clusters.iter().map(|class| &class.spec_json)).next();
            let rights = image.rights.as_ref();
            let spec = spec.or_else(|| Some(&rights?.tenants.first()?.spec_json));
            let spec = spec.or_else(|| Some(&rights?.policies.first()?.spec_json));
            Row { incarnation, spec: spec.cloned().unwrap_or_default(), body: image.encode_to_vec() }
        });
        self.found.insert((kind.into(), name), row);
    }
}

fn rights(image: &mut v1::MetaImage) -> &mut v1::Rights {
    image.rights.get_or_insert_default()
}

fn alone<R: Clone>(record: &R, place: Place<R>) -> v1::MetaImage {
    let mut image = v1::MetaImage::default();
    place(&mut image).push(record.clone());
    image
}
