//! Writers of keys that are written once, and what was acknowledged to them.

use super::until;
use crate::case::Failure;
use crate::harness::HarnessError;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use undb_sdk::Table;

const WRITERS: u64 = 4;
const PAUSE: Duration = Duration::from_millis(10);
/// A writer does not leave a key before it is acknowledged or has failed, and so many reach every shard.
const PROGRESS: usize = 100;

/// Ends when it is dropped.
pub(super) struct Load {
    acknowledged: Arc<Mutex<Vec<String>>>,
    _writers: JoinSet<()>,
}

fn value(key: &str) -> String {
    key.repeat(20)
}

impl Load {
    pub fn start(table: &Table) -> Self {
        let (acknowledged, mut writers) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());
        for writer in 0..WRITERS {
            let (table, acknowledged) = (table.clone(), acknowledged.clone());
            writers.spawn(async move {
                for number in 0..u64::MAX {
                    let key = format!("{writer}-{number}");
                    if table.put(key.clone(), value(&key)).await.is_ok() {
                        acknowledged.lock().push(key);
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            });
        }
        Self { acknowledged, _writers: writers }
    }

    pub fn count(&self) -> usize {
        self.acknowledged.lock().len()
    }

    /// Waits until more writes are acknowledged.
    pub async fn goes_on(&self, when: &str) -> Result<(), Failure> {
        let wanted = self.count() + PROGRESS;
        until(&format!("writes {when}"), async || {
            (self.count() >= wanted).then_some(()).ok_or("too few".into())
        })
        .await
    }

    /// Reads all that was acknowledged so far through this handle, and says how much that is.
    pub async fn verify(&self, table: &Table) -> Result<usize, Failure> {
        let keys = self.acknowledged.lock().clone();
        let found = table.get_many(keys.clone()).await.map_err(HarnessError::client("reading back"))?;
        for (key, record) in keys.iter().zip(found) {
            if record.is_none_or(|record| record.value != value(key)) {
                return Err(Failure::Found(format!(
                    "{key} was acknowledged and is not there, or has another value"
                )));
            }
        }
        Ok(keys.len())
    }
}
