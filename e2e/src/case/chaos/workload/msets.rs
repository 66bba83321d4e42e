//! Groups of keys in several shards, which one `MSET` overwrites together. The state has the ID of each key's value.

use super::client::{CallError, Client, Reply};
use super::timeline::{Timeline, Value};
use super::{State, Subject};
use crate::case::chaos::plan::Plan;
use crate::case::chaos::world::LEDGER;
use rand::rngs::StdRng;
use undb_sdk::Record;

pub const NAME: &str = "msets";
/// The keys of this workload begin with this text. They share the table of the ledger, whose scans skip them.
pub const KEY_PREFIX: &str = "mset-";
const GROUPS: usize = 8;
const KEYS_PER_GROUP: usize = 6;

struct Group {
    keys: Vec<String>,
}

/// Like those of the ledger, its clients are paused until the sites have transactions.
pub fn subjects(plan: &Plan) -> Vec<Subject> {
    // The SDK reads what Redis has written, which it cannot while the table uses hash tags.
    let tag = if plan.converts_keys() { "" } else { "{tag}" };
    let subject = |group| {
        let name = format!("{KEY_PREFIX}{group}");
        let keys = (0..KEYS_PER_GROUP).map(|nth| format!("{name}{tag}-{nth}")).collect();
        let subject = Subject::new(&name, 8000, Timeline::new(Group { keys }));
        // A secondary site of an active link does not run an MSET across shards.
        Subject { table: LEDGER, pauses: 1.into(), runs_at_primary: false, ..subject }
    };
    (0..GROUPS).map(subject).collect()
}

impl Value for Group {
    type Write = u64;
    const SPANS_SHARDS: bool = true;

    fn choose(&self, _: &State, id: u64, _: &mut StdRng) -> u64 {
        id
    }

    fn apply(&self, state: &mut State, id: &u64) {
        *state = vec![*id; KEYS_PER_GROUP];
    }

    async fn write(&self, client: &Client, id: &u64) -> Reply {
        let pairs: Vec<_> = self.keys.iter().map(|key| (key, *id)).collect();
        client.redis(redis::cmd("MSET").arg(&pairs)).await
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        // The group does not exist before its first write.
        if client.primary.get_many(&self.keys).await?.iter().all(Option::is_none) {
            return Ok(State::new());
        }
        let id = |record: &Record| {
            let id = String::from_utf8_lossy(&record.value).parse();
            id.map_err(|_| CallError::Wrong(format!("a key is {:?}", record.value)))
        };
        let records = client.primary.get_atomic(&self.keys, true).await?;
        records.iter().map(|record| record.as_ref().map_or(Ok(0), id)).collect()
    }
}
