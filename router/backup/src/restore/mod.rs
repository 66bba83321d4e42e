//! Brings tables of a backup into a cluster.
//!
//! ```text
//! is it whole? --> are the tables that exist empty? --> read all of it once --> make the others --> fill them, shard by shard
//! `------------------------------ nothing is changed so far ---------------'
//! ```
//! A table has the annotation [`RESTORING`] from before its first record until after its last. Nothing else is written down, and
//! nothing in the place, which may be read-only. How far a restore came is what the table has: to go on, all of that is compared
//! with the backup first.

mod fill;
mod target;

pub use fill::Tally;

use crate::catalog::find_whole;
use crate::changes::{Sorted, replay};
use crate::format::{Done, Head, Lacking, TableDone};
use crate::pace::Pacer;
use crate::verify::verify_tables;
use crate::{Error, Pace, Place, Result, read};
use fill::{Filling, Left};
use futures::future::LocalBoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use undb_sdk::{Client, Table};
use undb_spec::{Object, RESTORING, Table as TableObject};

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
    /// Also applies the saved changes that were made before this time, in milliseconds since 1970.
    pub time_ms: Option<u64>,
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
        let tables = chosen(&done, wanted)?;
        let restoring = Restoring { client, place, wanted, pacer: Pacer::new(pace) };
        let (parallel, damaged) = (restoring.pacer.parallel, format!("backup {id} is corrupted"));
        let plans = stream::iter(&tables).map(|table| restoring.plan(&head, table)).buffered(parallel);
        let plans: Vec<Plan<'_>> = plans.try_collect().await.map_err(|error| error.within(&damaged))?;
        if !wanted.skips_verify {
            restoring.pacer.say(format!("verifying backup {id} before anything is changed"));
            verify_tables(place, id, &tables, &restoring.pacer).await?;
        }
        // All at first: else one whose turn never came would look like a table that is empty by right.
        for Found { table, table_id, .. } in plans.iter().flat_map(|plan| &plan.found) {
            restoring.pacer.patiently(|| target::mark(client, table.name(), *table_id, id)).await?;
        }
        let restored = stream::iter(plans).map(|plan| restoring.carry_out(plan)).buffered(parallel);
        let restored: Result<Vec<Restored>> = restored.try_collect().await;
        restored.map_err(|error| error.within(&format!("{damaged}, and its tables are NOT fully restored")))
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
    wanted: &'a Restore,
    pacer: Pacer<'a>,
}

/// A table before anything is changed.
struct Plan<'a> {
    done: &'a TableDone,
    /// As it would be made.
    object: TableObject,
    /// None: it does not exist.
    found: Option<Found>,
    changes: Option<Sorted>,
}

/// A table that can take the records.
struct Found {
    table: Table,
    /// When it was looked at.
    table_id: u64,
    left: Left,
}

impl Restoring<'_> {
    async fn plan<'t>(&self, head: &Head, done: &'t TableDone) -> Result<Plan<'t>> {
        let json = head.tables.iter().find(|table| table.name == done.name).map(|table| &table.object_json);
        let Some(Ok(Object::Table(stored))) = json.map(|json| undb_spec::parse_stored(json)) else {
            return Err(Error::Invalid(format!(
                "this version cannot read the spec of table {}; use a newer undb",
                done.name
            )));
        };
        let mut object = target::adapted(stored, self.wanted);
        object.metadata.annotations.insert(RESTORING.into(), head.id.clone());
        let changes = match self.wanted.time_ms {
            Some(time_ms) => Some(replay(self.place, head, done, time_ms, &self.pacer).await?),
            None => None,
        };
        let Some(table) = self.pacer.patiently(|| target::open(self.client, object.name())).await? else {
            target::check_quota(&object, done.size)?;
            let parts = read::parts(self.place, done).await?;
            target::partition(self.place, done, &parts, self.wanted.shards, &mut object.spec.partitioning)
                .await?;
            // What the cluster will refuse, it says now and not after hours of reading.
            self.pacer.patiently(|| target::try_out(self.client, &object)).await?;
            return Ok(Plan { done, object, found: None, changes });
        };
        self.pacer.say(format!("table {} already exists; its spec stays unchanged", table.name()));
        let found = self.look_at(table, &object, done, changes.as_ref()).await?;
        Ok(Plan { done, object, found: Some(found), changes })
    }

    /// Refuses a table that cannot take these records.
    async fn look_at(
        &self,
        table: Table,
        object: &TableObject,
        done: &TableDone,
        changes: Option<&Sorted>,
    ) -> Result<Found> {
        let table_id = table.id();
        target::check_keys(&table, object)?;
        if table.hash_tags() != done.hash_tags && !self.wanted.ignores_hash_tags {
            return Err(Error::Invalid(format!(
                "table {} places Redis keys with a {{tag}} differently from the table in the backup, so \
                 proxies would not find them; if there are no such keys, add --ignore-hash-tags",
                table.name()
            )));
        }
        let parts = read::parts(self.place, done).await?;
        let filling =
            Filling { place: self.place, pacer: &self.pacer, table: &table, parts: &parts, changes };
        let left = if self.wanted.resumes { filling.compare().await? } else { filling.check_empty().await? };
        Ok(Found { table, table_id, left })
    }

    async fn carry_out(&self, Plan { done, object, found, changes }: Plan<'_>) -> Result<Restored> {
        let changes = changes.as_ref();
        let Found { table, table_id, left } = match found {
            Some(found) => found,
            None => {
                let table = self.pacer.patiently(|| target::create(self.client, &object)).await?;
                let found = self.look_at(table, &object, done, changes).await?;
                // Its owner may have made it while the backup was read, and so without the mark.
                let (table_id, id) = (found.table_id, object.metadata.annotations[RESTORING].as_str());
                self.pacer.patiently(|| target::mark(self.client, object.name(), table_id, id)).await?;
                found
            }
        };
        // Before the first record: the table may be large enough to split as soon as it is filled.
        if done.splits_blocked && !table.splits_blocked() {
            table.hold_splits().await?;
        }
        let parts = read::parts(self.place, done).await?;
        let tally = Filling { place: self.place, pacer: &self.pacer, table: &table, parts: &parts, changes }
            .fill(left)
            .await?;
        // A handle follows the name: the first shards may have gone into a table that was deleted since.
        if table.id() != table_id {
            return Err(undb_sdk::Error::TableNotFound { table: table.name().into() }.into());
        }
        assert!(
            changes.is_some() || tally.records() == done.size.records,
            "table {}: {tally:?}",
            table.name()
        );
        self.pacer.patiently(|| target::mark(self.client, table.name(), table_id, "")).await?;
        Ok(Restored { name: table.name().into(), shards: table.shard_count(), tally })
    }
}
