//! What a user's call does about its ticket. A store that refuses one has done nothing, so the same request goes again.

use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use undb_proto::v1::ErrorCode;

use super::{Call, Progress};
use crate::login::{Issued, Login};
use crate::retry::Trouble;
use crate::{Kind, Result};

/// While access or a store has not heard the news yet.
const PAUSE: Duration = Duration::from_millis(20);

impl Call<'_> {
    /// The ticket for the next attempt. None: time has passed, and the loop begins anew.
    pub(super) async fn next_ticket(
        &self,
        login: &Arc<Login>,
        table_id: u64,
        progress: &mut Progress,
    ) -> Result<Option<Arc<Issued>>> {
        let held = login.held(&self.route.name);
        if held.as_ref().is_some_and(|held| held.says.table_id == table_id) {
            return Ok(held);
        }
        // Boxed: every call would carry what few need.
        Box::pin(async move {
            let began = Instant::now();
            match self.renewed(login, held, progress).await? {
                Some(issued) if issued.says.table_id == table_id => return Ok(Some(issued)),
                // The table was deleted and made again: the route is of the old one.
                Some(_) => self.refresh(began).await,
                None => {}
            }
            self.next_round(progress, PAUSE..=Duration::MAX).await;
            Ok(None)
        })
        .await
    }

    /// True: the trouble was with the ticket, and another attempt may do better.
    pub(super) async fn mend_ticket(
        &self,
        login: &Arc<Login>,
        shown: Arc<Issued>,
        trouble: &Trouble,
        progress: &mut Progress,
    ) -> Result<bool> {
        let Trouble::Wire(refusal) = trouble else { return Ok(false) };
        if !refusal.log_in_again && refusal.code() != ErrorCode::PermissionDenied {
            return Ok(false);
        }
        let next = self.renewed(login, Some(shown.clone()), progress).await?;
        if !refusal.log_in_again {
            // It may have got more rights a moment ago, of which the store has not heard.
            return Ok(next.is_some_and(|next| !next.opens_as(&shown)));
        }
        if next.is_none_or(|next| Arc::ptr_eq(&next, &shown)) {
            self.next_round(progress, PAUSE..=Duration::MAX).await;
        }
        Ok(true)
    }

    /// None: access was not reached. An error: it says no.
    async fn renewed(
        &self,
        login: &Arc<Login>,
        old: Option<Arc<Issued>>,
        progress: &mut Progress,
    ) -> Result<Option<Arc<Issued>>> {
        let reason = match timeout_at(self.deadline, login.renew(&self.route.name, old)).await {
            Ok(Ok(issued)) => return Ok(Some(issued)),
            Ok(Err(error)) if error.kind() == Kind::Reject => return Err(self.stop(error, progress)),
            Ok(Err(error)) => format!("a new signed access token is needed: {error}"),
            Err(_) => "a new signed access token is needed, but the access service does not answer".into(),
        };
        progress.last = Some(Trouble::Lost { sent: false, reason });
        Ok(None)
    }
}
