//! The condition ThreeTwoOne of a Table: three copies, of two kinds, one of them elsewhere.
//!
//! ```text
//! copies      its replicas, and each place with a fresh backup of it       3 at least
//! kinds       stores are one; backups, which no fault of a store or wrong delete reaches, the other
//! elsewhere   a fresh backup in a place whose owner says so
//! ```
//! All Tables of a namespace share one list of its Backups, read four times a minute. The condition names no Backup and no time:
//! else each backup of all would write 10,000 statuses.
//!
//! The condition follows changes within a minute and does not affect `Ready`. `Met` becomes `Unknown` while the control plane
//! is unavailable or rejects the Table.
//!
//! A table with missing replicas counts only a majority, and a moving table counts one.

use super::status;
use crate::apply::api;
use crate::conditions::{Condition, time_ms};
use crate::ctx::Ctx;
use kube::api::ListParams;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use undb_crd::Backup;

const TRUSTED_MS: u64 = 15_000;
pub(super) const FRESH_SECONDS: u64 = 2 * 86_400;

/// A table, as far as the condition depends on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    pub control_plane: String,
    pub name: String,
    pub table_id: u64,
    /// When its object or the table was created, or its last restore ended. An earlier backup may lack its records.
    pub made_ms: u64,
    /// That every shard is known to have.
    pub replicas: u32,
}

/// The backups of a namespace that were fresh when they were read.
#[derive(Debug, Default)]
pub struct Index {
    of_all: Vec<Arc<Entry>>,
    by_table: HashMap<String, Vec<Arc<Entry>>>,
}

#[derive(Debug)]
struct Entry {
    control_plane: String,
    place: (Option<String>, String),
    is_elsewhere: bool,
    begun_ms: u64,
    stale_at_ms: u64,
    table_id_max: u64,
    lacking: Vec<String>,
}

/// By namespace. Clones share it.
#[derive(Clone, Default)]
pub struct Copies(
    // Leaf lock.
    Arc<Mutex<HashMap<String, Known>>>,
);

#[derive(Default)]
struct Known {
    asked_ms: Option<u64>,
    index: Option<Arc<Index>>,
}

/// None: Backups could not be read yet. That is no reason for a pass over a Table to fail.
pub async fn index(ctx: &Ctx, namespace: &str) -> Option<Arc<Index>> {
    let now_ms = ctx.clock.now_ms();
    let before = {
        let mut all = ctx.copies.0.lock();
        let known = all.entry(namespace.into()).or_default();
        if known.asked_ms.is_some_and(|asked_ms| now_ms.abs_diff(asked_ms) < TRUSTED_MS) {
            return known.index.clone();
        }
        // Others go on with the old one meanwhile.
        known.asked_ms = Some(now_ms);
        known.index.clone()
    };
    match api::<Backup>(ctx, namespace).list(&ListParams::default()).await {
        Ok(backups) => {
            let index = Some(Arc::new(Index::of(&backups.items, now_ms)));
            ctx.copies.0.lock().entry(namespace.into()).or_default().index = index.clone();
            index
        }
        Err(error) => {
            tracing::warn!(namespace, %error, "cannot list Backups");
            before
        }
    }
}

impl Index {
    fn of(backups: &[Backup], now_ms: u64) -> Index {
        let mut index = Index::default();
        for backup in backups {
            let Some(entry) = Entry::of(backup).filter(|entry| now_ms < entry.stale_at_ms).map(Arc::new)
            else {
                continue;
            };
            for table in &backup.spec.tables {
                index.by_table.entry(table.clone()).or_default().push(entry.clone());
            }
            index.of_all.extend(backup.spec.tables.is_empty().then_some(entry));
        }
        index
    }

    /// Pure.
    pub fn condition(&self, table: &Held, now_ms: u64) -> Condition {
        let named = self.by_table.get(&table.name).into_iter().flatten();
        let fresh: Vec<_> =
            self.of_all.iter().chain(named).filter(|entry| entry.has(table, now_ms)).collect();
        let places: BTreeSet<_> = fresh.iter().map(|entry| &entry.place).collect();
        let lacks = [
            (
                table.replicas as usize + places.len() < 3,
                "Three",
                "three copies: raise replication.factor, or back it up to more locations",
            ),
            (
                places.is_empty(),
                "Two",
                "a second kind of copy: no fresh Backup contains it; apply a BackupSchedule, or \
                 check why its Backups fail or are not consistent cuts",
            ),
            (
                !fresh.iter().any(|entry| entry.is_elsewhere),
                "One",
                "an off-site copy: no fresh Backup of it is in a location with elsewhere: true",
            ),
        ];
        let (words, sentences): (Vec<&str>, Vec<&str>) = lacks
            .into_iter()
            .filter(|(is_missing, ..)| *is_missing)
            .map(|(_, word, sentence)| (word, sentence))
            .unzip();
        match words.is_empty() {
            true => Condition::new(
                "ThreeTwoOne",
                true,
                "Met",
                "the table has three copies of two kinds, and one of them is off-site",
            ),
            false => {
                let message = format!("the table lacks {}", sentences.join(". It lacks "));
                Condition::new("ThreeTwoOne", false, format!("Lacks{}", words.concat()), message)
            }
        }
    }
}

impl Entry {
    fn of(backup: &Backup) -> Option<Entry> {
        let (spec, status) = (&backup.spec, backup.status.as_ref()?);
        // Where not all that it lacks are named, it is unknown which it has.
        let is_known = status.lacking_count.unwrap_or(0) <= status.lacking.len() as u64;
        let misses_cut = status.run.consistent == Some(false)
            && status::phase(&status.run) == status::PARTIAL
            && !spec.allow_inconsistent;
        if !status::has_data(&status.run) || !is_known || misses_cut {
            return None;
        }
        let begun_ms = time_ms(status.run.started_at.as_ref()?);
        Some(Entry {
            control_plane: status.control_plane.clone()?,
            // Two folders of one volume or bucket are lost together.
            place: (
                spec.to.claim_name.clone(),
                spec.to.url.iter().flat_map(|url| url.split('/').take(3)).collect(),
            ),
            is_elsewhere: spec.to.elsewhere,
            begun_ms,
            stale_at_ms: begun_ms
                .saturating_add(spec.fresh_for_seconds.unwrap_or(FRESH_SECONDS).saturating_mul(1000)),
            table_id_max: status.table_id_max?,
            lacking: status.lacking.clone(),
        })
    }

    fn has(&self, table: &Held, now_ms: u64) -> bool {
        now_ms < self.stale_at_ms
            && self.control_plane == table.control_plane
            && table.table_id <= self.table_id_max
            && table.made_ms <= self.begun_ms
            && !self.lacking.contains(&table.name)
    }
}
