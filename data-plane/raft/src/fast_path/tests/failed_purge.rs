//! A purge that the log cannot record stops the replica, as any other error of the log does.

use super::harness::*;
use crate::FastPath;
use std::io::ErrorKind;
use undb_vfs::{Fault, OpKind};

#[tokio::test]
async fn a_follower_whose_purge_fails_stops() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    follower.accept(increments(2..=3, 2)).await;
    follower.applied(2).await;
    let durable = follower.machine.registers.flush().expect("an applied entry");
    follower.disk.inject(Fault::new(OpKind::Sync, ErrorKind::Other));
    // The request may return before the sync has failed.
    let _purged = follower.group.purge_to_durable(durable).await;
    follower.stopped().await;
}
