//! Transactions over a table in memory.

use crate::keyspace::Keyspace;
use crate::memory::Memory;
use crate::staged::{Committed, Staged};
use std::sync::Arc;
use undb_sdk::{Batch, Key, Mutation};

#[tokio::test]
async fn a_record_that_changes_between_two_readings_makes_all_run_again() {
    let (table, key) = (Arc::new(Memory::default()), Key::new("k", ""));
    let write = async |mutation| table.write(Batch::new().and(mutation)).await.expect("written");
    for change in [Mutation::delete(&key), Mutation::put(&key, "new")] {
        write(Mutation::put(&key, "old")).await;
        let staged = Staged::new(table.clone(), 0, Arc::default());
        assert!(staged.get(vec![key.clone()], false).await.expect("read")[0].is_some());
        write(change).await;
        staged.get(vec![key.clone()], true).await.expect("read");
        assert!(staged.is_torn());
        assert_eq!(staged.commit().await, Ok(Committed::Again));
    }
}
