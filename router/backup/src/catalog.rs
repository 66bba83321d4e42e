//! Which backups a place has, and how far each is.
//!
//! ```text
//! (nothing) --head--> unfinished --done--> whole          either --deleted--> what others still need of it --> (nothing)
//! ```

use crate::format::{Done, Head, is_id};
use crate::place::{deleted_path, done_path, head_path};
use crate::{Error, Place, Result};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use std::collections::{BTreeMap, BTreeSet};

/// Small files that are read at once.
pub(crate) const READS_MAX: usize = 16;

/// A folder of a place.
#[derive(Debug)]
pub struct Backup {
    /// Its name.
    pub id: String,
    /// As its head and its end say. Whether all that they name is there, only [`crate::verify()`] does.
    pub state: State,
}

/// How far a backup is.
#[derive(Debug)]
pub enum State {
    /// It runs, or was cut off.
    Unfinished(Head),
    /// It has ended. Its end names the tables that it lacks, if any.
    Whole(Head, Done),
    /// Its folder is left, for objects that others name.
    Deleted,
    /// Its head or its end is damaged, of a later version, or encrypted with a key that was not given.
    Unreadable(Error),
}

/// All backups, oldest first. One that is not among them began after all of these had been looked at: pruning rests on that.
pub fn list(place: &Place) -> BoxFuture<'_, Result<Vec<Backup>>> {
    Box::pin(async move {
        let mut known: BTreeMap<String, State> = BTreeMap::new();
        let mut seen: BTreeSet<String> = BTreeSet::new();
        loop {
            let mut ids = place.ids().await?;
            ids.retain(|id| !known.contains_key(id));
            // IMPORTANT: also one that has gone before it is looked at. Another may have built on it, and on its parents, meanwhile.
            let has_new = ids.iter().any(|id| !seen.contains(id));
            seen.extend(ids.iter().cloned());
            let look = |id: String| async move {
                state(place, &id).await.map(|state| state.map(|state| (id, state)))
            };
            let found: Vec<_> = stream::iter(ids).map(look).buffered(READS_MAX).try_collect().await?;
            if !has_new && found.iter().all(Option::is_none) {
                return Ok(known.into_iter().map(|(id, state)| Backup { id, state }).collect());
            }
            known.extend(found.into_iter().flatten());
        }
    })
}

/// None: nothing has this name.
pub(crate) async fn state(place: &Place, id: &str) -> Result<Option<State>> {
    if !is_id(id) {
        return Ok(None);
    }
    match read_state(place, id).await {
        Err(error @ (Error::Damaged(_) | Error::Newer { .. } | Error::Locked { .. })) => {
            Ok(Some(State::Unreadable(error)))
        }
        other => other,
    }
}

async fn read_state(place: &Place, id: &str) -> Result<Option<State>> {
    if place.has(&deleted_path(id)).await? {
        return Ok(Some(State::Deleted));
    }
    let mut head = place.head(id).await?;
    if head.is_none() {
        if place.files(&Path::from(id)).try_next().await?.is_none() {
            return Ok(None);
        }
        // It may have begun just now.
        head = place.head(id).await?;
    }
    // Not taken for deleted: a copy of the place that is half done looks the same.
    let head = head.ok_or_else(|| Error::Damaged(format!("{} is missing", head_path(id))))?;
    if head.id != id {
        return Err(Error::Damaged(format!("{} belongs to another backup", head_path(id))));
    }
    match place.read_as::<Done>(&head, &done_path(id)).await? {
        None => Ok(Some(State::Unfinished(head))),
        Some(done) if belongs(&head, &done) => Ok(Some(State::Whole(head, done))),
        Some(_) => Err(Error::Damaged(format!("{} belongs to another backup", done_path(id)))),
    }
}

fn belongs(head: &Head, done: &Done) -> bool {
    let mut ended: Vec<&String> = done.tables.iter().map(|table| &table.name).chain(&done.gone).collect();
    ended.extend(done.lacking.iter().map(|table| &table.name));
    ended.sort();
    done.id == head.id && ended.into_iter().eq(head.tables.iter().map(|table| &table.name))
}

/// The head of a backup, and its end if it has one.
pub(crate) async fn find(place: &Place, id: &str) -> Result<(Head, Option<Done>)> {
    match state(place, id).await? {
        Some(State::Whole(head, done)) => Ok((head, Some(done))),
        Some(State::Unfinished(head)) => Ok((head, None)),
        Some(State::Unreadable(error)) => Err(error.within(&format!("backup {id} is corrupted"))),
        Some(State::Deleted) => Err(Error::NotFound(format!("backup {id} was deleted"))),
        None => Err(no_such(place, id)),
    }
}

/// The head and the end of a backup that must have ended.
pub fn find_whole<'a>(place: &'a Place, id: &'a str) -> BoxFuture<'a, Result<(Head, Done)>> {
    Box::pin(async move {
        let (head, done) = find(place, id).await?;
        Ok((head, done.ok_or_else(|| Error::Unfinished { id: id.into() })?))
    })
}

pub(crate) fn no_such(place: &Place, id: &str) -> Error {
    let place = place.name();
    Error::NotFound(format!("{place} has no backup {id}; `undb backup list {place}` lists its backups"))
}

/// True when nobody had deleted it before this call.
pub(crate) async fn is_alive(place: &Place, id: &str) -> Result<bool> {
    // In this order: the mark goes last, when the head has gone.
    Ok(!place.has(&deleted_path(id)).await? && place.has(&head_path(id)).await?)
}
