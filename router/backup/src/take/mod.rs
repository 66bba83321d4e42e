//! Takes a backup: its head, then each table range by range, then the changes up to a consistent cut, then its end.
//!
//! Each part is written down when it is whole. So going on with a backup that was cut off is the same as taking one: read the keys
//! that no part has yet, from the shards that have them now.
//!
//! All tables share one `--retry-for`: once a shard has used it up, other failing shards get three attempts. Concurrent
//! backups queue at the stores, and that wait does not count.
//!
//! ## File layout
//!
//! ```text
//! ID/head             the tables, their specs, and the backups that this one builds on
//! ID/parts/...        finished ranges, for --resume
//! ID/objects/SHA256   chunks, patches and file lists
//! ID/done             written last; lists any missing tables
//! ID/deleted          empty marker: only objects that other backups need remain
//! changes/CLUSTER/TABLE_ID/...   the saved changes; each name has a sequence number and the times that the file covers
//! restores/ID/CLUSTER/...        empty pins of unfinished restores
//! ```
//!
//! Files are compressed with zstd, and carry a format version and a SHA-256 checksum, which detects corruption but not
//! tampering. In an encrypted backup, each file has its own AES-256-GCM key, and objects are named by an HMAC. The key file
//! opens the head, which holds the folder's key; each file list holds the keys of the folders that it references.

mod chunks;
mod complete;
mod cut;
mod lease;
mod part;

use crate::catalog::{self, READS_MAX, State};
use crate::cipher::DataKey;
use crate::format::{
    Body, Done, Head, Index, Lacking, Link, LinkCopy, Part, Size, TableDone, TableHead, new_id,
};
use crate::pace::Pacer;
use crate::place::{head_path, parts_path};
use crate::table_state::TableState;
use crate::{Error, Pace, Place, Result, cover, read};
use chunks::ChunkWriter;
use futures::future::LocalBoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use lease::Leases;
use object_store::ObjectMeta;
use part::Reading;
use std::collections::BTreeMap;
use std::time::Instant;
use tokio::sync::Semaphore;
use undb_runtime::Clock;
use undb_sdk::{Client, ErrorCode, Partitioning, Table};
use undb_types::stamp_time_ms;

/// The tables that wait for their shards at once, so that unreadable tables use up `retry_for` together.
const TABLES_AT_ONCE: usize = 128;
/// How often a linked table is read if its copy does not stay complete.
const READINGS_MAX: usize = 3;

/// What is to be backed up.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// By name; none: all that there are.
    pub tables: Vec<String>,
    /// It shares no object with an earlier backup.
    pub is_full: bool,
    /// The average size of a chunk. Smaller ones cost more requests, and less to read where few have changed.
    pub chunk_bytes: u32,
}

impl Default for Wanted {
    fn default() -> Self {
        Self { tables: Vec::new(), is_full: false, chunk_bytes: 1 << 20 }
    }
}

/// Writes the head of a new backup and gives its id. [`finish`] does the work.
pub async fn begin(client: &Client, place: &Place, wanted: &Wanted) -> Result<String> {
    write_head(client, place, wanted, None).await
}

/// The same under an id of the caller's, unless that backup has begun: who is cut off calls this again, and need remember nothing.
pub fn begin_as<'a>(
    client: &'a Client,
    place: &'a Place,
    wanted: &'a Wanted,
    id: &'a str,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        if !crate::format::is_id(id) {
            return Err(Error::Invalid(format!(
                "{id} is not a backup id; an id looks like 20270131-235959-0a1b2c3d"
            )));
        }
        // Not by its folder: a head that was cut off may have left a file there.
        if !place.has(&head_path(id)).await? {
            write_head(client, place, wanted, Some(id)).await?;
        }
        Ok(())
    })
}

async fn write_head(client: &Client, place: &Place, wanted: &Wanted, id: Option<&str>) -> Result<String> {
    let mut tables = BTreeMap::new();
    let all = [String::new()];
    for name in if wanted.tables.is_empty() { &all[..] } else { &wanted.tables[..] } {
        for json in client.admin().tables_to_back_up(name, place.name()).await? {
            let table = TableState::parse(&json)?;
            if !wanted.tables.is_empty() {
                complete::refuse_restoring(&table)?;
                match complete::link_copy(client, &table.name).await {
                    Err(Error::Cluster(error)) if error.code() == ErrorCode::Conflict => {
                        return Err(error.into());
                    }
                    _retried_later => {}
                }
            }
            let is_encrypted = table.is_encrypted();
            let TableState { name, table_id, object, status } = table;
            let created_ms = status["createdAtMs"].as_u64().unwrap_or(0);
            tables.insert(
                name.clone(),
                TableHead {
                    name,
                    table_id,
                    object_json: object.to_string(),
                    parent: None,
                    created_ms,
                    is_encrypted,
                    had_hash_tags: status["literalKeys"] != true || status["convertingKeys"] == true,
                },
            );
        }
    }
    if let Some(name) = wanted.tables.iter().find(|name| !tables.contains_key(*name)) {
        return Err(undb_sdk::Error::TableNotFound { table: name.clone() }.into());
    }
    // IMPORTANT: a user sees only the tables that it administers. As one of all, its backup would push out those that have more.
    let is_of_all = wanted.tables.is_empty() && !client.is_user();
    if tables.is_empty() && !is_of_all {
        let why = "this user is not an admin of any table, so the backup would be empty; `undb access \
                   whoami` shows the user's permissions";
        return Err(Error::Invalid(why.into()));
    }
    let cluster_id = client.cluster_id();
    // Credentials that may not delete must still be able to take a backup.
    let _outdated = crate::update_pins(client, place).await;
    // Also for a full one: a key that was forgotten is noticed there.
    find_parents(place, &cluster_id, &mut tables).await?;
    tables
        .values()
        .filter(|table| table.is_encrypted)
        .try_for_each(|table| place.admit_encrypted_table(&table.name))?;
    if wanted.is_full {
        tables.values_mut().for_each(|table| table.parent = None);
    }
    let begun_ms = Clock::real().now_ms();
    let head = Head {
        id: id.map_or_else(|| new_id(begun_ms, rand::random()), String::from),
        cluster_id,
        begun_ms,
        is_of_all,
        tables: tables.into_values().collect(),
        chunk_bytes: wanted.chunk_bytes,
        key_id: place.key_id().unwrap_or_default(),
        key: place.key_id().map(|_| DataKey::generate()),
    };
    place.write_head(&head).await?;
    Ok(head.id)
}

/// Makes a backup whole, from wherever it is. It may be called again, also while an earlier call still runs.
///
/// One of all tables also ends well without some that cannot be read: look at [`Done::lacking`].
pub fn finish<'a>(
    client: &'a Client,
    place: &'a Place,
    id: &'a str,
    pace: &'a Pace,
) -> LocalBoxFuture<'a, Result<Done>> {
    Box::pin(async move {
        let head = match catalog::find(place, id).await? {
            (_, Some(done)) => return Ok(done),
            (head, None) => head,
        };
        if head.cluster_id != client.cluster_id() {
            let (begun, here) = (&head.cluster_id, client.cluster_id());
            return Err(Error::Invalid(format!(
                "backup {id} was started in cluster {begun}, but this is cluster {here}"
            )));
        }
        if head.key.is_none() && place.key_id().is_some() {
            return Err(Error::Invalid(format!(
                "backup {id} was started without a key, and would continue unencrypted; take a new backup, or \
             omit the key file"
            )));
        }
        let pacer = Pacer::new(pace);
        let (table_turns, leases) = (Semaphore::new(pacer.parallel), Leases::new(id));
        let taking = Taking { client, place, head: &head, pacer, table_turns, leases };
        let done = tokio::select! {
            done = Box::pin(taking.all_tables()) => done?,
            never = taking.leases.keep_renewing() => match never {},
        };
        // IMPORTANT: the first end stays. A prune may have removed what only a second one names.
        place.write_done(&head, &done).await?;
        // After a failure the leases stay until they expire, so that a resumed backup can still reach a cut.
        taking.leases.end().await;
        // Somebody may have deleted it meanwhile.
        Ok(catalog::find_whole(place, id).await?.1)
    })
}

/// What has become of a table.
enum Ended<'a> {
    Taken(TableParts<'a>),
    Gone,
    Failed(undb_sdk::Error),
}

/// A table that has been exported.
struct TableParts<'a> {
    wanted: &'a TableHead,
    table: Table,
    /// In key order.
    parts: Vec<Part>,
    /// The time of the cut that the parts have been brought to, or why there is none.
    cut: Result<u64, String>,
}

/// For each table its index in the newest whole backup that has it, and that is encrypted if the new one will be.
async fn find_parents(
    place: &Place,
    cluster_id: &str,
    tables: &mut BTreeMap<String, TableHead>,
) -> Result<()> {
    let newest_first = stream::iter(place.ids().await?.into_iter().rev());
    let look = |id: String| async move { catalog::state(place, &id).await };
    let mut states = newest_first.map(look).buffered(READS_MAX);
    while tables.values().any(|table| table.parent.is_none())
        && let Some(state) = states.try_next().await?
    {
        let (head, done) = match state {
            // Who has forgotten the key file must not write every record in the clear. Who has lost a key goes on with another.
            Some(State::Unreadable(error @ Error::Locked { .. })) if place.key_id().is_none() => {
                return Err(error);
            }
            Some(State::Whole(head, done)) if head.key.is_some() == place.key_id().is_some() => (head, done),
            _ => continue,
        };
        for earlier in done.tables.into_iter().filter(|_| head.cluster_id == cluster_id) {
            if let Some(table) = tables.get_mut(&earlier.name) {
                table.parent.get_or_insert(earlier.index);
            }
        }
    }
    Ok(())
}

/// One call of [`finish`].
struct Taking<'a> {
    client: &'a Client,
    place: &'a Place,
    head: &'a Head,
    pacer: Pacer<'a>,
    /// Few tables are read at once, so that the shards of each are read at nearly the same time.
    table_turns: Semaphore,
    leases: Leases,
}

impl Taking<'_> {
    /// Where no table could be read the backup stays unfinished: an end would save nothing.
    async fn all_tables(&self) -> Result<Done> {
        let began = Instant::now();
        let tables = stream::iter(self.head.tables.iter().enumerate())
            .map(|(nth, table)| async move { self.if_possible(table).await.map(|ended| (nth, ended)) });
        let ended: BTreeMap<usize, Ended<'_>> = tables.buffer_unordered(TABLES_AT_ONCE).try_collect().await?;
        let has_any = ended.values().any(|ended| matches!(ended, Ended::Taken(_)));
        let (mut done, mut taken) = (Done { id: self.head.id.clone(), ..Done::default() }, Vec::new());
        for (TableHead { name, .. }, ended) in self.head.tables.iter().zip(ended.into_values()) {
            match ended {
                Ended::Taken(table) => taken.push(table),
                Ended::Gone => done.gone.push(name.clone()),
                Ended::Failed(error) if !has_any => return Err(error.into()),
                Ended::Failed(error) => {
                    done.lacking.push(Lacking { name: name.clone(), why: error.to_string() })
                }
            }
        }
        Box::pin(self.cut(&mut taken, began.elapsed())).await?;
        done.tables = stream::iter(taken)
            .map(|table| self.write_index(table))
            .buffered(READS_MAX)
            .try_collect()
            .await?;
        done.ended_ms = Clock::real().now_ms();
        Ok(done)
    }

    fn chunk_writer(&self) -> ChunkWriter<'_> {
        ChunkWriter { place: self.place, head: self.head, pacer: &self.pacer }
    }

    /// A backup of all goes on without a table that is deleted, or cannot be read.
    async fn if_possible<'t>(&self, table: &'t TableHead) -> Result<Ended<'t>> {
        let error = match self.table(table).await {
            Err(Error::Cluster(error)) if self.head.is_of_all => error,
            other => return other.map(Ended::Taken),
        };
        // Only cluster control can say that it is gone. If that does not answer either, the backup stays to be resumed.
        if self.pacer.patiently(|| self.exists(table)).await? {
            self.pacer.warn(format!("table {} cannot be read: {error}", table.name));
            return Ok(Ended::Failed(error));
        }
        self.pacer.say(format!("table {} was deleted during the backup, and is left out", table.name));
        Ok(Ended::Gone)
    }

    async fn open(&self, wanted: &TableHead) -> Result<Table> {
        let error = match self.client.table(&wanted.name).await {
            Ok(table) => return Ok(table.with_stored_keys()),
            Err(error) => error,
        };
        // A router may not have heard of it yet.
        if error.code() == ErrorCode::TableNotFound && self.exists(wanted).await? {
            let message = format!("table {} has no route yet", wanted.name);
            return Err(undb_sdk::Error::Unavailable { code: ErrorCode::Unavailable, message }.into());
        }
        Err(error.into())
    }

    async fn exists(&self, table: &TableHead) -> Result<bool> {
        Ok(TableState::find(self.client, &table.name)
            .await?
            .is_some_and(|now| now.table_id == table.table_id))
    }

    /// Returns parts that cover the table, and that were all read while the table was complete.
    async fn complete_parts(&self, wanted: &TableHead, table: &Table) -> Result<Vec<Part>> {
        let link_copy = || self.pacer.patiently(|| complete::link_copy_of(self.client, table));
        let (mut parts, gaps) = cover::sort_out(self.written_parts(wanted).await?);
        // A table waits for its link and its shards without a turn, so that it holds up no other table.
        link_copy().await?;
        let probe = |piece| async move {
            self.pacer
                .patiently(|| async { self.explained(wanted, table.probe_export(&piece).await).await })
                .await
        };
        let pieces = stream::iter(cover::by_shard(&gaps, &table.shard_ranges()));
        pieces.map(Ok).try_for_each_concurrent(READS_MAX, probe).await?;
        let _turn = self.table_turns.acquire().await;
        let mut copy = link_copy().await?;
        let is_single_view = self.head.tables.len() == 1
            && table.shard_count() == 1
            && (parts.is_empty() || cut::is_one_view(&parts));
        if copy.is_none() && !is_single_view {
            self.leases.start(table).await;
        }
        for _ in 0..READINGS_MAX {
            parts.retain(|part| complete::is_unbroken(part.link_copy, copy));
            parts = self.add_missing(wanted, table, parts, copy).await?;
            self.pacer.patiently(|| complete::refuse_restored(self.client, wanted)).await?;
            let before = std::mem::replace(&mut copy, link_copy().await?);
            if complete::is_unbroken(before, copy) {
                return Ok(parts);
            }
            self.pacer.say(format!(
                "the link of table {} caught up or changed while the table was read",
                wanted.name
            ));
        }
        Err(Error::unavailable(format!(
            "this site's copy of table {} did not stay complete while it was read; back up the primary site",
            wanted.name
        )))
    }

    /// Replaces the error of a read with a final one if a restore has fenced the table.
    async fn explained<T>(&self, wanted: &TableHead, read: undb_sdk::Result<T>) -> Result<T> {
        if read.is_err()
            && let Ok(table) = TableState::get(self.client, &wanted.name, wanted.table_id).await
        {
            complete::refuse_restoring(&table)?;
        }
        Ok(read?)
    }

    /// Reads the keys that none of the parts has.
    async fn add_missing(
        &self,
        wanted: &TableHead,
        table: &Table,
        parts: Vec<Part>,
        copy: Option<LinkCopy>,
    ) -> Result<Vec<Part>> {
        let (mut parts, gaps) = cover::sort_out(parts);
        let parent = match &wanted.parent {
            Some(index) => self.parent_parts(index).await?,
            None => Vec::new(),
        };
        let reading = Reading::new(self, wanted, table, &parent, copy);
        let pieces = stream::iter(cover::by_shard(&gaps, &table.shard_ranges()));
        let new = pieces.map(|piece| reading.all_of(piece)).buffer_unordered(self.pacer.parallel);
        let new: Vec<Vec<Part>> = new.try_collect().await?;
        parts.extend(new.into_iter().flatten());
        Ok(parts)
    }

    async fn table<'t>(&self, wanted: &'t TableHead) -> Result<TableParts<'t>> {
        self.pacer.patiently(|| complete::refuse_restored(self.client, wanted)).await?;
        let table = self.pacer.patiently(|| self.open(wanted)).await?;
        let mut parts = Box::pin(self.complete_parts(wanted, &table)).await?;
        parts.sort_by(|a, b| a.start.cmp(&b.start));
        assert!(cover::is_exact(&parts), "the parts of table {}: {parts:?}", wanted.name);
        if parts.iter().all(|part| part.size.records == 0 && part.position > 0 && part.link_copy.is_none()) {
            complete::refuse_awaiting_copy(self.client, &wanted.name).await?;
        }
        Ok(TableParts { wanted, table, parts, cut: Err(String::new()) })
    }

    async fn write_index(
        &self,
        TableParts { wanted, table, parts, cut }: TableParts<'_>,
    ) -> Result<TableDone> {
        let link_copy = parts.iter().filter_map(|part| part.link_copy).min_by_key(|copy| copy.watermark_ms);
        let size: Size = parts.iter().map(|part| part.size).sum();
        let changes_from_ms = stamp_time_ms(parts.iter().map(|part| part.position).min().unwrap_or(0));
        let last_moment_ms =
            parts.iter().map(|part| part.moment_ms).max().filter(|_| changes_from_ms > 0).unwrap_or(0);
        let (index, bytes) = self.place.add(self.head, Body::of(&Index { parts })).await?;
        let size = Size { written_bytes: size.written_bytes.saturating_add(bytes), ..size };
        let (name, hash_tags) = (wanted.name.clone(), wanted.had_hash_tags || table.hash_tags());
        let splits_blocked = table.splits_blocked();
        let split_keys = match table.partitioning() {
            Partitioning::Range if splits_blocked => crate::boundaries::as_split_keys(&table.shard_ranges()),
            _ => Vec::new(),
        };
        Ok(TableDone {
            name,
            index,
            size,
            hash_tags,
            changes_from_ms,
            last_moment_ms,
            splits_blocked,
            split_keys,
            link_copy,
            cut_ms: *cut.as_ref().unwrap_or(&0),
            no_cut: cut.err().unwrap_or_default(),
        })
    }

    /// By earlier calls. The keys of one that does not read back are taken again.
    async fn written_parts(&self, table: &TableHead) -> Result<Vec<Part>> {
        let look = |file: ObjectMeta| async move {
            self.pacer.unless_damaged(self.written_part(&file).await).map(Option::flatten)
        };
        let files = self.place.files(&parts_path(&self.head.id, table.table_id));
        let parts: Vec<Option<Part>> = files.map_ok(look).try_buffered(READS_MAX).try_collect().await?;
        Ok(parts.into_iter().flatten().collect())
    }

    /// It may have lain for days, or be in a copy of the place that was cut off: that looks like an unfinished backup too.
    async fn written_part(&self, file: &ObjectMeta) -> Result<Option<Part>> {
        let _turn = self.pacer.turn().await;
        let Some(part) = self.place.read_as::<Part>(self.head, &file.location).await? else {
            return Ok(None);
        };
        for chunk in read::chunks(self.place, &part).await? {
            read::records(self.place, chunk).await?;
        }
        Ok(Some(part))
    }

    /// None where nothing may be built on them.
    async fn parent_parts(&self, index: &Link) -> Result<Vec<Part>> {
        // IMPORTANT: now that our head is there, and not only before (`prune.rs`).
        if !catalog::is_alive(self.place, &index.backup).await? {
            self.pacer.say(format!("backup {} was deleted; nothing is shared with it", index.backup));
            return Ok(Vec::new());
        }
        Ok(self.pacer.unless_damaged(self.place.object_as::<Index>(index).await)?.unwrap_or_default().parts)
    }
}
