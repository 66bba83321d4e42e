//! The least that a durable write can cost here: one thread appends all that waits to one file, and syncs it.

use bytes::Bytes;
use futures::future::BoxFuture;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use tokio::sync::{mpsc, oneshot};
use undb_load::{Target, TargetError};

/// Writers wait when it is full.
const QUEUE_LEN_MAX: usize = 16_384;

struct Append {
    key: Bytes,
    value: Bytes,
    synced: oneshot::Sender<Result<(), TargetError>>,
}

/// Its thread ends with it.
pub struct Bare(mpsc::Sender<Append>);

impl Bare {
    /// On a file that is empty from now on.
    pub fn start(path: &Path) -> io::Result<Self> {
        let (file, (sender, queue)) = (File::create(path)?, mpsc::channel(QUEUE_LEN_MAX));
        std::thread::spawn(move || append(file, queue));
        Ok(Self(sender))
    }
}

fn append(mut file: File, mut queue: mpsc::Receiver<Append>) {
    let (mut group, mut bytes) = (Vec::new(), Vec::new());
    while queue.blocking_recv_many(&mut group, QUEUE_LEN_MAX) > 0 {
        bytes.clear();
        for append in &group {
            bytes.extend_from_slice(&append.key);
            bytes.extend_from_slice(&append.value);
        }
        let result = file.write_all(&bytes).and_then(|()| file.sync_data());
        let result = result.map_err(|error| TargetError(error.to_string()));
        for append in group.drain(..) {
            let _gave_up = append.synced.send(result.clone());
        }
    }
}

impl Target for Bare {
    fn read(&self, _: Bytes) -> BoxFuture<'_, Result<Option<usize>, TargetError>> {
        Box::pin(std::future::ready(Err(TargetError("the bare loop has no index to read by".into()))))
    }

    fn write(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, Result<(), TargetError>> {
        Box::pin(async move {
            let ended = || TargetError("the bare loop has ended".into());
            let (synced, answer) = oneshot::channel();
            self.0.send(Append { key, value, synced }).await.map_err(|_| ended())?;
            answer.await.map_err(|_| ended())?
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_answered_is_in_the_file() {
        let file = tempfile::NamedTempFile::new().expect("temporary file");
        let bare = Bare::start(file.path()).expect("started");
        let writes = (0..100).map(|_| bare.write("key".into(), "value".into()));
        futures::future::try_join_all(writes).await.expect("written");
        assert_eq!(std::fs::read(file.path()).expect("readable"), b"keyvalue".repeat(100));
    }
}
