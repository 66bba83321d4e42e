//! An object store that counts its calls, and at one of them stops for good or until it is let go.

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio_util::sync::CancellationToken;
use undb_backup::Place;

/// What happens at a step, and at all behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// As when the process is killed, or the network goes.
    Fails,
    /// As when it is frozen.
    Waits,
}

/// Clones are the same.
#[derive(Clone, Debug)]
pub struct Stepped {
    inner: Arc<InMemory>,
    steps: Arc<AtomicU64>,
    at: u64,
    stop: Stop,
    reached: CancellationToken,
    let_go: CancellationToken,
}

impl Stepped {
    /// A write has two steps: before it, and between it and its answer.
    pub fn new(inner: &Arc<InMemory>, at: u64, stop: Stop) -> Stepped {
        let (steps, reached, let_go) = Default::default();
        Stepped { inner: inner.clone(), steps, at, stop, reached, let_go }
    }

    pub fn place(&self) -> Place {
        Place::of(Arc::new(self.clone()), "stepped")
    }

    pub fn was_reached(&self) -> bool {
        self.reached.is_cancelled()
    }

    /// Runs `work`, and all of `between` while that stands at the step. None: it has fewer steps.
    pub async fn around<A, B>(
        &self,
        work: impl Future<Output = A>,
        between: impl Future<Output = B>,
    ) -> Option<(A, B)> {
        let mut work = Box::pin(work);
        tokio::select! {
            _ = &mut work => return None,
            () = self.reached.cancelled() => {}
        }
        let between = async {
            let found = Box::pin(between).await;
            self.let_go.cancel();
            found
        };
        Some(tokio::join!(work, between))
    }

    async fn step(&self) -> Result<()> {
        if self.steps.fetch_add(1, Ordering::SeqCst) < self.at {
            return Ok(());
        }
        self.reached.cancel();
        if self.stop == Stop::Fails {
            return Err(object_store::Error::Generic { store: "stepped", source: "cut off".into() });
        }
        self.let_go.cancelled().await;
        Ok(())
    }
}

impl std::fmt::Display for Stepped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "stepped at {}", self.at)
    }
}

#[async_trait]
impl ObjectStore for Stepped {
    async fn put_opts(&self, location: &Path, payload: PutPayload, opts: PutOptions) -> Result<PutResult> {
        self.step().await?;
        let result = self.inner.put_opts(location, payload, opts).await;
        self.step().await?;
        result
    }

    async fn put_multipart_opts(&self, _: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        panic!("a backup writes its files whole")
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.step().await?;
        self.inner.get_opts(location, options).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let this = self.clone();
        let delete = move |location: Path| {
            let this = this.clone();
            async move {
                this.step().await?;
                this.inner.delete(&location).await.map(|()| location)
            }
        };
        locations.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (this, prefix) = (self.clone(), prefix.cloned());
        stream::once(async move { this.step().await.map(|()| this.inner.list(prefix.as_ref())) })
            .try_flatten()
            .boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.step().await?;
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        panic!("a backup copies nothing")
    }
}
