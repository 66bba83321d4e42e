//! The one way in which the fence of a store is opened, for the operator's own stops and for evictions by others.
//!
//! ```text
//! read the fence (its version) --> ask --yes--> open it by that version; a conflict: ask again
//!                                       '-no---> close it, if it is open from an earlier yes
//! ```
//! IMPORTANT: in this order. Who sleeps after the answer finds that somebody has written the fence since, and an
//! open one is an answer of the past: others may have failed since.

use crate::error::Result;
use crate::fence::Fence;
use async_trait::async_trait;

/// The fence of one store.
#[async_trait]
pub trait FenceApi: Send + Sync {
    /// None: there is none yet.
    async fn read(&self) -> Result<Option<Fence>>;
    /// Fails with a conflict when it was written since it had this version.
    async fn open(&self, resource_version: &str) -> Result<()>;
    async fn close(&self) -> Result<()>;
}

/// What came of asking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permit {
    /// Its Pod may go now.
    Yes,
    No,
    /// Nothing that concerns the fence: somebody only looked, or another opens it.
    Neither,
}

/// Asks, and does with the fence what the answer says. None: there is no fence, so nobody was asked.
pub async fn ask<T>(
    fence_api: &dyn FenceApi,
    question: impl AsyncFnOnce(Fence) -> Result<(Permit, T)>,
) -> Result<Option<T>> {
    let Some(fence) = fence_api.read().await? else { return Ok(None) };
    let (permit, answer) = question(fence.clone()).await?;
    match permit {
        Permit::Yes if !fence.is_open => fence_api.open(&fence.resource_version).await?,
        Permit::No if fence.is_open => fence_api.close().await?,
        Permit::Yes | Permit::No | Permit::Neither => {}
    }
    Ok(Some(answer))
}
