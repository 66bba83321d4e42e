//! Records when tables were created and deleted, so that a restore of all tables to a time knows which tables existed then.

use super::segment::{self, Source, TableFiles};
use crate::format::{Body, Done, Head, Lacking};
use crate::table_state::TableState;
use crate::{Place, Result};
use std::collections::BTreeMap;
use undb_runtime::Clock;
use undb_sdk::Client;

pub(super) const CREATED: &str = "table-";
pub(super) const DROPPED: &str = "dropped-";

/// The content of a table's `table-` file.
#[derive(Clone, PartialEq, prost::Message)]
struct TableName {
    #[prost(string, tag = "1")]
    name: String,
}

/// The follower's knowledge of the tables that the location has recorded.
pub(super) struct TableRecorder {
    /// For each table, the times of its `dropped-` files.
    recorded: BTreeMap<Source, Vec<u64>>,
}

impl TableRecorder {
    pub async fn load(client: &Client, place: &Place) -> Result<Self> {
        let mut all = segment::list_all(place).await?;
        all.retain(|source, files| source.cluster_id == client.cluster_id() && files.created_ms.is_some());
        Ok(Self { recorded: all.into_iter().map(|(source, files)| (source, files.dropped_ms)).collect() })
    }

    /// Records what has changed, and returns the wanted tables. Dropping the future loses nothing.
    pub async fn update(
        &mut self,
        client: &Client,
        place: &Place,
        wanted: &[String],
    ) -> Result<Vec<TableState>> {
        let source =
            |table: &TableState| Source { cluster_id: client.cluster_id(), table_id: table.table_id };
        let mut live: BTreeMap<Source, TableState> =
            TableState::list(client).await?.into_iter().map(|table| (source(&table), table)).collect();
        for (source, dropped_ms) in &mut self.recorded {
            match (live.contains_key(source), dropped_ms.is_empty()) {
                // The table was undeleted.
                (true, false) => {
                    place
                        .remove(dropped_ms.iter().map(|time_ms| source.marker(DROPPED, *time_ms)).collect())
                        .await?;
                    dropped_ms.clear();
                }
                // A user cannot tell a deleted table from a table that it may not see.
                (false, true) if !client.is_user() => {
                    let now_ms = Clock::real().now_ms();
                    place.mark(&source.marker(DROPPED, now_ms)).await?;
                    dropped_ms.push(now_ms);
                }
                _ => {}
            }
        }
        live.retain(|_, table| wanted.is_empty() || wanted.contains(&table.name));
        live.values()
            .filter(|table| table.is_encrypted())
            .try_for_each(|table| place.admit_encrypted_table(&table.name))?;
        for (source, table) in &live {
            if !self.recorded.contains_key(source) {
                let path = source.marker(CREATED, table.status["createdAtMs"].as_u64().unwrap_or(0));
                place.write_alone(&path, Body::of(&TableName { name: table.name.clone() })).await?;
                self.recorded.insert(source.clone(), Vec::new());
            }
        }
        Ok(live.into_values().collect())
    }
}

impl TableFiles {
    pub fn was_dropped_by(&self, time_ms: u64) -> bool {
        self.dropped_ms.iter().any(|dropped_ms| *dropped_ms <= time_ms)
    }

    fn existed_at(&self, time_ms: u64) -> bool {
        match self.created_ms {
            Some(created_ms) => created_ms <= time_ms && !self.was_dropped_by(time_ms),
            // The follower of an older release saved only segments.
            None => {
                self.segments.iter().any(|file| file.name.from_ms <= time_ms)
                    && self.segments.iter().any(|file| file.name.to_ms >= time_ms)
            }
        }
    }
}

/// Returns the names of a backup's tables that had been deleted by a time.
pub(crate) async fn dropped_tables(place: &Place, head: &Head, time_ms: u64) -> Result<Vec<String>> {
    Ok(dropped_in(&segment::list_all(place).await?, head, time_ms))
}

pub(super) fn dropped_in(sources: &BTreeMap<Source, TableFiles>, head: &Head, time_ms: u64) -> Vec<String> {
    let dropped = sources.iter().filter(|(_, files)| files.was_dropped_by(time_ms));
    dropped.filter_map(|(source, _)| source.name_in(head).map(String::from)).collect()
}

/// Returns the tables that existed at a time and that a backup neither has nor lists as lacking.
pub async fn omitted_tables(place: &Place, head: &Head, done: &Done, time_ms: u64) -> Result<Vec<Lacking>> {
    let mut omitted = Vec::new();
    for (source, files) in segment::list_all(place).await? {
        let is_named = source.name_in(head).is_some_and(|name| done.gone.iter().all(|gone| gone != name));
        if source.cluster_id != head.cluster_id || is_named || !files.existed_at(time_ms) {
            continue;
        }
        // The file can be missing, or encrypted with a key that was retired.
        let recorded =
            place.read_alone::<TableName>(&source.marker(CREATED, files.created_ms.unwrap_or(0))).await;
        let name = recorded.map_or_else(|_| format!("with id {}", source.table_id), |table| table.name);
        omitted.push(Lacking {
            name,
            why: format!("it existed at that time, but is not in backup {}", head.id),
        });
    }
    Ok(omitted)
}
