//! Brings tables of a backup into a cluster.
//!
//! ```text
//! pin the backup --> check the existing tables --> verify the backup --> fence or create all tables --> fill and open each
//! `-------------------- nothing in the cluster has changed ---------'
//! ```
//! A table is marked and fenced from before its first record until after its last. The progress of a restore is what the table
//! has: a resumed restore first compares all of that with the backup, under its own fence.

mod fence;
mod fill;
mod target;

pub use fill::Tally;
pub use target::check_target;

use crate::catalog::find_whole;
use crate::changes::{Sorted, TimeBasis, dropped_tables, replay};
use crate::format::{Done, Head, Lacking, Part, TableDone};
use crate::pace::Pacer;
use crate::pins::RestorePin;
use crate::table_state::TableState;
use crate::verify::verify_tables;
use crate::{Consistency, Error, Pace, Place, Result, read, update_pins};
use fence::Fence;
use fill::Filling;
use futures::future::LocalBoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use undb_sdk::{Client, Table};
use undb_spec::{Object, Table as TableObject};

/// What is to be restored, and as what.
#[derive(Clone, Debug, Default)]
pub struct Restore {
    /// By their names in the backup; none: all that it has.
    pub tables: Vec<String>,
    /// Another name, for one table.
    pub name: Option<String>,
    /// Of a table that is made; none: as it began, or more if it has grown.
    pub shards: Option<u32>,
    /// Of a table that is made; none: as it was.
    pub store_cluster: Option<String>,
    /// Of a table that is made; none: as it was.
    pub replication: Option<u32>,
    /// Of a table that is made, beside those that it had.
    pub labels: Vec<(String, String)>,
    /// Tables may have records already, if all of them are those of the backup.
    pub resumes: bool,
    /// The backup is not read beforehand. Damage then ends the restore where it is met.
    pub skips_verify: bool,
    /// Also into a table in which proxies look for keys with a hash tag elsewhere.
    pub ignores_hash_tags: bool,
    /// Also if the tables are not one consistent cut.
    pub allows_inconsistent: bool,
    /// Also into unencrypted stores, although both the backup and the stores that it came from were encrypted.
    pub allows_unencrypted: bool,
    /// Also applies the saved changes that were made before this time, in milliseconds since 1970.
    pub time_ms: Option<u64>,
    /// What `time_ms` means for a table that other sites write to.
    pub basis: TimeBasis,
}

/// A table that has all records of its backup now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// In the cluster.
    pub name: String,
    /// That it has.
    pub shards: usize,
    /// Of all records of the backup.
    pub tally: Tally,
    /// An earlier attempt finished the table. It was not read, and `tally` counts the records of the backup as found.
    pub was_finished: bool,
    /// Whether the records that were restored are the state of one moment.
    pub consistency: Consistency,
}

/// Ends well only when every record of these tables is in the cluster, or has expired. After an error the same call with `resumes`
/// goes on.
pub fn restore<'a>(
    client: &'a Client,
    place: &'a Place,
    id: &'a str,
    wanted: &'a Restore,
    pace: &'a Pace,
) -> LocalBoxFuture<'a, Result<Vec<Restored>>> {
    Box::pin(async move {
        let (head, done) = find_whole(place, id).await?;
        place.refuse_plain(&head)?;
        let mut tables = chosen(&done, wanted)?;
        let restoring = Restoring {
            client,
            place,
            head: &head,
            wanted,
            pacer: Pacer::new(pace),
            fence: Fence::new(client, id),
        };
        if let Some(time_ms) = wanted.time_ms.filter(|_| wanted.tables.is_empty()) {
            for name in dropped_tables(place, &head, time_ms).await? {
                restoring
                    .pacer
                    .warn(format!("table {name} had been deleted by that time, and is not restored"));
                tables.retain(|table| table.name != name);
            }
        }
        let names: Vec<&str> =
            tables.iter().map(|table| wanted.name.as_deref().unwrap_or(&table.name)).collect();
        let pin = RestorePin::new(id, &client.cluster_id(), &names);
        let pinned = place.mark(&pin.preparing).await.inspect_err(|error| {
            restoring.pacer.warn(format!(
                "backup {id} cannot be protected from pruning, so do not prune until the restore has finished: {error}"
            ));
        });
        let pin = pinned.ok().map(|()| pin);
        let restored = restoring.run(&tables, pin.as_ref()).await;
        if let Some(pin) = pin
            && let Err(error) = restoring.unpin(pin, restored.is_ok()).await
        {
            restoring.pacer.warn(format!("backup {id} may stay protected from pruning: {error}"));
        }
        restored
    })
}

fn chosen(done: &Done, wanted: &Restore) -> Result<Vec<TableDone>> {
    if let Some(Lacking { name, why }) = done.lacking.iter().find(|table| wanted.tables.contains(&table.name))
    {
        return Err(Error::NotFound(format!(
            "backup {} lacks table {name}, which could not be read ({why}); use an earlier backup",
            done.id
        )));
    }
    let has = |name: &String| done.tables.iter().any(|table| table.name == *name);
    if let Some(name) = wanted.tables.iter().find(|name| !has(name)) {
        return Err(Error::NotFound(format!(
            "backup {} has no table {name}; `undb backup list` shows its tables",
            done.id
        )));
    }
    let is_wanted = |table: &&TableDone| wanted.tables.is_empty() || wanted.tables.contains(&table.name);
    let tables: Vec<TableDone> = done.tables.iter().filter(is_wanted).cloned().collect();
    if wanted.name.is_some() && tables.len() != 1 {
        return Err(Error::Invalid(
            "only one table can be restored under another name; say which with --table".into(),
        ));
    }
    Ok(tables)
}

/// One call of [`restore`].
struct Restoring<'a> {
    client: &'a Client,
    place: &'a Place,
    head: &'a Head,
    wanted: &'a Restore,
    pacer: Pacer<'a>,
    fence: Fence<'a>,
}

/// A table before anything is changed.
struct Plan<'a> {
    done: &'a TableDone,
    /// As it would be made.
    object: TableObject,
    /// None: it does not exist.
    found: Option<Found>,
    changes: Option<Sorted>,
    consistency: Consistency,
}

/// A table that exists.
enum Found {
    /// It is empty, or its restore is unfinished.
    Fillable(Box<TableState>),
    /// It needs nothing, and its clients are not disturbed.
    Complete { shards: usize, tally: Tally, was_finished: bool },
}

impl Restoring<'_> {
    async fn run(&self, tables: &[TableDone], pin: Option<&RestorePin>) -> Result<Vec<Restored>> {
        let (id, parallel) = (&self.head.id, self.pacer.parallel);
        // IMPORTANT: again, now that the pin is written.
        find_whole(self.place, id).await?;
        let damaged = format!("backup {id} is corrupted");
        let plans = stream::iter(tables).map(|table| self.plan(table)).buffered(parallel);
        let plans: Vec<Plan<'_>> = plans.try_collect().await.map_err(|error| error.within(&damaged))?;
        if !self.wanted.allows_inconsistent {
            Consistency::require_cut(plans.iter().map(|plan| plan.consistency.clone()))?;
        }
        if !self.wanted.skips_verify {
            self.pacer.say(format!("verifying backup {id} before anything is changed"));
            verify_tables(self.place, id, tables, &self.pacer).await?;
        }
        // All at first: else one whose turn never came would look like a table that is empty by right.
        for plan in &plans {
            match &plan.found {
                None => self.pacer.patiently(|| self.fence.create(&plan.object, false)).await?,
                Some(Found::Fillable(seen)) => self.claim(seen).await?,
                Some(Found::Complete { .. }) => {}
            }
        }
        if let Some(pin) = pin {
            self.place.mark(&pin.filling).await?;
            // Credentials may lack the right to delete. The end of the restore reports that.
            let _kept = self.place.remove(vec![pin.preparing.clone()]).await;
        }
        let restored = stream::iter(plans).map(|plan| Box::pin(self.carry_out(plan))).buffered(parallel);
        let restored: Result<Vec<Restored>> = restored.try_collect().await;
        restored.map_err(|error| error.within(&format!("{damaged}, and its tables are NOT fully restored")))
    }

    /// Leaves the backup pinned only if some table still needs it.
    async fn unpin(&self, pin: RestorePin, has_finished: bool) -> Result<()> {
        if has_finished {
            self.place.remove(vec![pin.filling]).await?;
        }
        update_pins(self.client, self.place).await?;
        self.place.remove(vec![pin.preparing]).await
    }

    /// Identifies this restore in all its attempts. The labels tell the Restores of the operator apart.
    fn source(&self) -> String {
        let time = self.wanted.time_ms.map(|time_ms| time_ms.to_string());
        let labels = self.wanted.labels.iter().map(|(_, value)| value.clone());
        std::iter::once(self.fence.backup.to_owned()).chain(time).chain(labels).collect::<Vec<_>>().join("/")
    }

    async fn plan<'t>(&self, done: &'t TableDone) -> Result<Plan<'t>> {
        let head = self.head;
        let json = head.tables.iter().find(|table| table.name == done.name).map(|table| &table.object_json);
        let Some(Ok(Object::Table(stored))) = json.map(|json| undb_spec::parse_stored(json)) else {
            return Err(Error::Invalid(format!(
                "this version cannot read the spec of table {}; use a newer undb",
                done.name
            )));
        };
        let mut object = target::adapted(stored, done, self.wanted);
        let (changes, consistency) = match self.wanted.time_ms {
            Some(time_ms) => {
                let (changes, consistency) =
                    replay(self.place, head, done, time_ms, self.wanted.basis, &self.pacer).await?;
                (Some(changes), consistency)
            }
            None => (None, done.consistency()),
        };
        let Some((table, state)) = self.pacer.patiently(|| target::open(self.client, object.name())).await?
        else {
            target::check_quota(object.name(), target::quota_of_new(self.client, &object).await, done.size)?;
            // If the client may not see the StoreCluster, `look_at` checks the table once it exists.
            if self.needs_encryption(done)
                && target::is_encrypted(self.client, &object.spec.store_cluster).await == Some(false)
            {
                return Err(target::unencrypted_target(object.name()));
            }
            let parts = read::parts(self.place, done).await?;
            target::partition(self.place, done, &parts, self.wanted.shards, &mut object.spec.partitioning)
                .await?;
            // What the cluster will refuse, it says now and not after hours of reading.
            self.pacer.patiently(|| self.fence.create(&object, true)).await?;
            return Ok(Plan { done, object, found: None, changes, consistency });
        };
        self.pacer.say(format!("table {} already exists; its spec stays unchanged", table.name()));
        let found = self.look_at(&table, state, &object, done, changes.as_ref()).await?;
        Ok(Plan { done, object, found: Some(found), changes, consistency })
    }

    /// Returns true if a table may be restored only to encrypted stores.
    fn needs_encryption(&self, done: &TableDone) -> bool {
        let was_encrypted =
            self.head.tables.iter().any(|table| table.name == done.name && table.is_encrypted);
        was_encrypted && self.head.key.is_some() && !self.wanted.allows_unencrypted
    }

    /// Refuses a table that cannot take these records.
    async fn look_at(
        &self,
        table: &Table,
        state: TableState,
        object: &TableObject,
        done: &TableDone,
        changes: Option<&Sorted>,
    ) -> Result<Found> {
        target::check_keys(table, object)?;
        if self.needs_encryption(done) && !state.is_encrypted() {
            return Err(target::unencrypted_target(table.name()));
        }
        let can_convert = table.format_level() >= undb_types::FORMAT_LEVEL && !table.hash_tags();
        if !can_convert && table.hash_tags() != done.hash_tags && !self.wanted.ignores_hash_tags {
            return Err(Error::Invalid(format!(
                "table {} and the table in the backup differ in spec.literalKeys, so proxies would not find keys with a \
                 {{tag}}; restore under another name with --as, or add --ignore-hash-tags if there are no such keys",
                table.name()
            )));
        }
        let parts = read::parts(self.place, done).await?;
        let filling = self.filling(table, &parts, changes);
        match state.restoring() {
            _ if !self.wanted.resumes => drop(filling.check_empty().await?),
            // Nobody else has written to it, and it is compared under the new fence anyway.
            Some(backup) if backup == self.fence.backup && state.fence() != 0 => {}
            Some(_) => drop(filling.compare().await?),
            None if state.restored_from() == Some(&self.source()) => {
                let tally = Tally { found: done.size.records, ..Tally::default() };
                return Ok(Found::Complete { shards: table.shard_count(), tally, was_finished: true });
            }
            None => {
                if let Some(tally) = filling.check_empty_or_equal().await? {
                    return Ok(Found::Complete { shards: table.shard_count(), tally, was_finished: false });
                }
            }
        }
        target::check_quota(&state.name, target::default_quota(&state), done.size)?;
        self.pacer.patiently(|| self.fence.raise(&state, true)).await?;
        Ok(Found::Fillable(Box::new(state)))
    }

    fn filling<'f>(
        &'f self,
        table: &'f Table,
        parts: &'f [Part],
        changes: Option<&'f Sorted>,
    ) -> Filling<'f> {
        Filling { place: self.place, pacer: &self.pacer, table, parts, changes }
    }

    async fn open(&self, name: &str) -> Result<(Table, TableState)> {
        let found = self.pacer.patiently(|| target::open(self.client, name)).await?;
        found.ok_or_else(|| undb_sdk::Error::TableNotFound { table: name.into() }.into())
    }

    /// Fences a table, unless clients have begun to use it while the backup was verified.
    async fn claim(&self, seen: &TableState) -> Result<()> {
        if seen.restoring().is_none() {
            self.filling(&self.open(&seen.name).await?.0, &[], None).check_empty().await?;
        }
        self.pacer.patiently(|| self.fence.raise(seen, false)).await
    }

    async fn carry_out(
        &self,
        Plan { done, object, found, changes, consistency }: Plan<'_>,
    ) -> Result<Restored> {
        let (name, changes) = (object.name(), changes.as_ref());
        let confirmed = || self.pacer.patiently(|| self.fence.confirmed(name));
        let found = match found {
            Some(found) => found,
            None => {
                confirmed().await?;
                let (table, state) = self.open(name).await?;
                let found = self.look_at(&table, state, &object, done, changes).await?;
                // Its owner may have created it while the backup was verified, and so without the fence.
                if let Found::Fillable(seen) = &found {
                    self.claim(seen).await?;
                }
                found
            }
        };
        let seen = match found {
            Found::Fillable(seen) => seen,
            Found::Complete { shards, tally, was_finished } => {
                return Ok(Restored { name: name.into(), shards, tally, was_finished, consistency });
            }
        };
        let fenced = confirmed().await?;
        self.fence.check_held(&fenced)?;
        if fenced.fence() == 0 {
            return Err(Error::Invalid(format!(
                "table {name} is linked, so clients cannot be kept away from it; run `undb link remove {name}`, and resume"
            )));
        }
        let table = self.open(name).await?.0.with_restore_fence(fenced.fence());
        self.pacer.patiently(|| self.fence.stamp_versions(&table)).await?;
        let tally = tokio::select! {
            tally = self.fill(&table, &seen, done, changes) => tally?,
            error = self.fence.lost(&seen) => return Err(error),
        };
        assert!(changes.is_some() || tally.records() == done.size.records, "table {name}: {tally:?}");
        // This fails if the table was deleted, although the handle has followed its name to a new table.
        let source = self.source();
        self.pacer.patiently(|| self.fence.lift(&seen, &source)).await?;
        confirmed().await?;
        Ok(Restored {
            name: name.into(),
            shards: table.shard_count(),
            tally,
            was_finished: false,
            consistency,
        })
    }

    /// Fills a fenced table. `seen` is its state before the fence.
    async fn fill(
        &self,
        table: &Table,
        seen: &TableState,
        done: &TableDone,
        changes: Option<&Sorted>,
    ) -> Result<Tally> {
        let parts = read::parts(self.place, done).await?;
        let filling = self.filling(table, &parts, changes);
        let left =
            if seen.restoring().is_some() { filling.compare().await } else { filling.check_empty().await };
        if seen.restoring().is_none() && matches!(left, Err(Error::Occupied { .. })) {
            // A client wrote just before the fence. The table is that client's, and has nothing from the backup.
            self.pacer.patiently(|| self.fence.lift(seen, "")).await?;
        }
        let left = left?;
        if done.hash_tags && !table.hash_tags() && !self.wanted.ignores_hash_tags {
            self.pacer.patiently(|| async { Ok(table.expect_tagged_keys().await?) }).await?;
        }
        filling.fill(left).await
    }
}
