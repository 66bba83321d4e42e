//! Writes whose request id comes from a proxy's client, so that a retry through another proxy is recognized.
//!
//! The id can never be replaced here, because other proxies may have sent it too. Sites do not share the ids that they
//! remember, so an id is bound to one term of the table's link, and goes only to the primary of that term.

use crate::invoke::Unanswered;
use crate::own_writes::{OwnWrites, Touched};
use crate::table::FORGETS_MS;
use crate::{Batch, Commit, Consistency, Error, ErrorCode, Kind, Table, WriteOutcome};
use tokio::time::Instant;
use undb_proto::v1::{Mutation, RequestId, SiteRule};

/// Why a write with a given request id failed.
#[derive(Debug)]
pub struct OnceError {
    /// The cause.
    pub error: Error,
    /// Set if this call changed nothing and its id cannot be used again: the earliest time for a new id.
    pub next_id_ms: Option<u64>,
}

impl From<Error> for OnceError {
    fn from(error: Error) -> Self {
        Self { error, next_id_ms: None }
    }
}

impl OnceError {
    pub(crate) fn too_old(error: Error, forgotten_ms: u64) -> Self {
        let error = Error::Rejected { code: ErrorCode::TooOld, message: cause(error) };
        Self { error, next_id_ms: Some(forgotten_ms.saturating_add(FORGETS_MS)) }
    }
}

pub(crate) fn needs_new_id(error: Error) -> OnceError {
    OnceError { error, next_id_ms: Some(0) }
}

impl Table {
    /// Returns the term of the table's link, or 0 if it has none.
    #[doc(hidden)]
    pub fn link_term(&self) -> u64 {
        self.serving_routes().link.term
    }

    /// Like [`Table::write`], under the given request id. `link_term` binds the id to a term.
    #[doc(hidden)]
    pub async fn write_once(
        &self,
        batch: Batch,
        id: RequestId,
        link_term: Option<u64>,
    ) -> Result<WriteOutcome, OnceError> {
        let divisible = batch.has_several_hash_keys().then(|| batch.clone());
        let mutations = batch.encode(self.partitioning())?;
        let (deadline, mut sites) = (self.write_deadline(), self.sites);
        let own = self.own_writes(self.core.options.timeouts.write);
        if let Some(own) = &own {
            sites = own.prepare_write(&mutations, true).await?;
        }
        if self.move_written(&mutations).await? && sites == SiteRule::Writable {
            sites = SiteRule::Primary;
        }
        loop {
            let other = self.other_site(sites, Consistency::Linearizable);
            if let (Some(own), Some(_)) = (&own, &other) {
                own.bring_to_primary(&Touched::by(&mutations)).await?;
            }
            let table = other.as_deref().unwrap_or(self);
            let code = ErrorCode::NotPrimary;
            let refusal = match table.refusal_of_given_id(link_term, sites)? {
                Some(refusal) => refusal,
                None => match table.write_with_given_id(&mutations, id, deadline, own.as_ref()).await {
                    Ok(outcome) => return Ok(outcome),
                    Err(Unanswered::Regroup) => {
                        // The first shard remembers the id from its lookup, so the transaction has another one.
                        let id = RequestId { client: (!id.client).max(1), ..id };
                        let commit =
                            Commit::new().with_batch(self, divisible.ok_or_else(crate::table::unfit)?);
                        return Ok(commit.run_once(id, link_term).await?.of_batch()?);
                    }
                    Err(Unanswered::WrongTime { error, forgotten_ms }) => {
                        return Err(OnceError::too_old(error, forgotten_ms));
                    }
                    // The shard remembers its refusal, and would repeat it after it has become the primary.
                    Err(Unanswered::Error(error)) if error.code() == code && error.kind() == Kind::Retry => {
                        return Err(needs_new_id(error));
                    }
                    Err(Unanswered::Error(error)) => error,
                },
            };
            match self.await_primary(refusal, &mut sites, deadline).await {
                Ok(()) => {}
                Err(error) if error.code() == code && error.kind() == Kind::Retry => {
                    return Err(needs_new_id(error));
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Another proxy may have run the write before a split separated its keys, so the id is looked up before such a batch becomes a
    /// transaction. `Regroup` means that the write has not run under this id, and never will.
    async fn write_with_given_id(
        &self,
        mutations: &[Mutation],
        id: RequestId,
        deadline: Instant,
        own: Option<&OwnWrites<'_>>,
    ) -> Result<WriteOutcome, Unanswered> {
        let unknown = match self.write_with_id(mutations, id, deadline, own).await {
            Err(Unanswered::Regroup) => None,
            Err(Unanswered::Error(error)) if error.is_ambiguous() => Some(error),
            written => return written,
        };
        match (Box::pin(self.resolve_divided(mutations, id, deadline, own)).await, unknown) {
            (Ok(outcome), _) => Ok(outcome),
            (Err(Unanswered::Regroup), _) => Err(Unanswered::Regroup),
            (Err(failed), unknown) => Err(unknown.map_or(failed, Unanswered::Error)),
        }
    }

    /// Returns why this handle's site must not be sent a given request id, if that is so.
    pub(crate) fn refusal_of_given_id(
        &self,
        link_term: Option<u64>,
        sites: SiteRule,
    ) -> Result<Option<Error>, OnceError> {
        let link = self.route.current().link;
        if link_term.is_some_and(|term| term != link.term) {
            let message =
                "the table's primary site has changed since this idempotency key was created".into();
            return Err(needs_new_id(Error::Rejected { code: ErrorCode::TooOld, message }));
        }
        let is_local = sites == SiteRule::Any || (sites == SiteRule::Writable && link.access.is_active());
        let is_served = link.site == 0 || is_local || (link.is_named_primary() && link.access.is_primary());
        let code = ErrorCode::NotPrimary;
        Ok(match is_served {
            false if link.is_named_primary() => Some(Error::Unavailable { code, message: link.refusal() }),
            false => Some(Error::Rejected { code, message: link.refusal() }),
            true => None,
        })
    }
}

pub(crate) fn cause(error: Error) -> String {
    match error {
        Error::Ambiguous { reason } => reason,
        other => other.to_string(),
    }
}
