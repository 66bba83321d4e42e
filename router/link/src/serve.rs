//! The service `Link`, which other sites call. It opens only linked tables, and only to the token of their link.

use crate::ledger::table_marks;
use crate::peer::tokens_of;
use crate::records::{digest, read_some, summaries};
use crate::send::Sender;
use crate::site::{Linked, Site, present_ms, wire_site};
use crate::{Error, Result};
use futures::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Request, Response, Status};
use undb_proto::v1::{self, link_server::Link};
use undb_runtime::TokenCheck;
use undb_runtime::listen::{Peer, Standing};
use undb_sdk::Table;
use undb_types::{KeyRange, LinkRole, Positions};

/// Begins the refusal of a site that does not know its caller.
pub const UNLISTED: &str = "its spec.sites does not list site";

const SEAL_WAIT: Duration = Duration::from_secs(1);
const SEAL_POLL: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub(crate) struct Service {
    site: Arc<Site>,
    /// The cluster asks its own clients for nothing, so a link needs no token either.
    is_open: bool,
    /// By the name of the Secret.
    tokens: Arc<Mutex<HashMap<String, TokenCheck>>>,
}

/// Waits until no shard serves as the primary in `term`. Returns the positions of their last changes, and the number of keys.
pub(crate) async fn seal(table: &Table, term: u64, deadline: Instant) -> Result<Option<(Positions, u64)>> {
    let (mut positions, mut keys, mut open) = (Positions::new(KeyRange::all(), 0), 0, vec![KeyRange::all()]);
    loop {
        for range in std::mem::take(&mut open) {
            let mut shards = table.change_bounds(&range, false).await?;
            shards.sort_by(|a, b| a.0.start.cmp(&b.0.start));
            for (range, bounds) in shards {
                let role = LinkRole::from(bounds.link.unwrap_or_default());
                if role.term == term && !role.access.is_primary() {
                    positions.set(&range, bounds.changed);
                    keys += bounds.keys;
                } else if let Some(last) =
                    open.last_mut().filter(|last| !last.end.is_empty() && last.end == range.start)
                {
                    last.end = range.end;
                } else {
                    open.push(range);
                }
            }
        }
        if open.is_empty() || Instant::now() >= deadline {
            return Ok(open.is_empty().then_some((positions, keys)));
        }
        tokio::time::sleep(SEAL_POLL).await;
    }
}

impl Service {
    pub fn new(site: Arc<Site>, is_open: bool) -> Self {
        Self { site, is_open, tokens: Arc::default() }
    }

    /// Returns the link that a call is for, if the caller may use it.
    fn admit<T>(&self, request: &Request<T>, call: Option<&v1::LinkCall>) -> Result<Arc<Linked>, Status> {
        let connection = request.extensions().get::<Peer>();
        if connection.is_some_and(Peer::is_guessing) {
            return Err(Status::unauthenticated("too many wrong tokens were sent on this connection"));
        }
        let (call, token) = (call.cloned().unwrap_or_default(), undb_runtime::bearer_of(request.metadata()));
        let linked = self.check(&call, token.unwrap_or_default());
        match (&linked, connection) {
            (Ok(_), Some(connection)) => {
                connection.let_in(Standing::Client).map_err(|full| Status::unavailable(full.to_string()))?
            }
            (Err(status), Some(connection)) if status.code() == tonic::Code::Unauthenticated => {
                connection.has_guessed()
            }
            _ => {}
        }
        linked
    }

    fn check(&self, call: &v1::LinkCall, token: &str) -> Result<Arc<Linked>, Status> {
        if !self.site.knows_links() {
            return Err(Status::aborted("its link process has not reached cluster control yet"));
        }
        let missing = || {
            Status::not_found(
                "it has no link for this table; apply the TableLink there, or remove the link here",
            )
        };
        let linked = self.site.link_of(&call.table).ok_or_else(missing)?;
        let own = linked.spec.site_named(&linked.spec.site).ok_or_else(missing)?;
        match &own.secret_name {
            Some(secret) if self.token_check(secret)?.matches(token) => {}
            Some(_) => {
                return Err(Status::unauthenticated(
                    "it has refused the token; its entry in spec.sites needs a Secret with the same `token` at both sites",
                ));
            }
            None if self.is_open => {}
            None => {
                let why =
                    "its cluster requires authentication, so its own entry in spec.sites needs a secretName";
                return Err(Status::failed_precondition(why));
            }
        }
        if call.to != Some(wire_site(own)) {
            let why =
                format!("the endpoint belongs to site {} with id {}; correct spec.sites", own.name, own.id);
            return Err(Status::failed_precondition(why));
        }
        if !linked.spec.peers().any(|site| call.from == Some(wire_site(site))) {
            let v1::LinkSite { name, id } = call.from.clone().unwrap_or_default();
            return Err(Status::failed_precondition(format!("{UNLISTED} {name:.63} with id {id}")));
        }
        Ok(linked)
    }

    fn token_check(&self, secret: &str) -> Result<TokenCheck, Status> {
        let mut known = self.tokens.lock();
        if let Some(check) = known.get(secret) {
            return Ok(check.clone());
        }
        let unreadable =
            |_| Status::failed_precondition(format!("it cannot read the `token` of its Secret {secret}"));
        let check = TokenCheck::any([tokens_of(&self.site.secrets_dir, secret).map_err(unreadable)?]);
        known.insert(secret.into(), check.clone());
        Ok(check)
    }

    /// Opens the table of a link that has all its records.
    async fn whole_table(&self, linked: &Linked) -> Result<Table> {
        match linked.is_ready() {
            true => self.site.table(linked).await,
            false => Err(Error::Invalid("it is still being filled, or needs a repair".into())),
        }
    }

    async fn answer_greeting(
        &self,
        mut linked: Arc<Linked>,
        request: v1::GreetRequest,
    ) -> Result<v1::SiteState> {
        let other = request.state.unwrap_or_default();
        crate::formats::check_site(&linked, &other)?;
        let other = other.link.unwrap_or_default();
        linked = self.site.hear(linked, &other).await?;
        let table = self.site.table(&linked).await?;
        let mut state = linked.state(&table);
        if request.wants_seal && other.term == linked.record.term && linked.record.origin != 0 {
            let sealed = seal(&table, other.term, Instant::now() + SEAL_WAIT).await?;
            state.seal = sealed.map(|(positions, _)| (&positions).into());
        }
        let caller = request.call.and_then(|call| call.from).unwrap_or_default().name;
        state.report =
            linked.report.iter().flat_map(|report| &report.peers).find(|peer| peer.site == caller).cloned();
        if request.wants_marks {
            state.marks = table_marks(&table).await?.encode();
        }
        if request.wants_present {
            state.now_ms = present_ms(&table).await?;
        }
        Ok(state)
    }
}

#[tonic::async_trait]
impl Link for Service {
    type PullStream = BoxStream<'static, Result<v1::PullResponse, Status>>;

    async fn greet(&self, request: Request<v1::GreetRequest>) -> Result<Response<v1::SiteState>, Status> {
        let linked = self.admit(&request, request.get_ref().call.as_ref())?;
        Ok(Response::new(self.answer_greeting(linked, request.into_inner()).await?))
    }

    async fn pull(&self, request: Request<v1::PullRequest>) -> Result<Response<Self::PullStream>, Status> {
        let linked = self.admit(&request, request.get_ref().call.as_ref())?;
        let token = undb_runtime::bearer_of(request.metadata()).unwrap_or_default().to_owned();
        let request = request.into_inner();
        let history = |record: &v1::LinkRecord| (record.origin, record.data_term, record.joined_ms);
        let (call, wanted) = (
            request.call.clone().unwrap_or_default(),
            (request.origin, request.data_term, request.joined_ms),
        );
        let caller = call.from.as_ref().map_or(0, |site| site.id as u8);
        let service = self.clone();
        let recheck = move || match service.check(&call, &token)? {
            linked if linked.is_ready() && history(&linked.record) == wanted => Ok(()),
            _ => Err(Status::failed_precondition("its link has changed")),
        };
        recheck()?;
        let sender =
            Sender::open(self.whole_table(&linked).await?, caller, linked.record.is_active, request).await?;
        // No write from after a forced failover may reach a site with the earlier history.
        let responses = stream::try_unfold((sender, recheck), |(mut sender, recheck)| async move {
            let response = sender.next().await?;
            recheck()?;
            Ok(Some((response, (sender, recheck))))
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn compare(
        &self,
        request: Request<v1::CompareRequest>,
    ) -> Result<Response<v1::CompareResponse>, Status> {
        let linked = self.admit(&request, request.get_ref().call.as_ref())?;
        let (table, request) = (self.whole_table(&linked).await?, request.into_inner());
        let has_checksums = request.wants_checksums;
        let (records, next) =
            summaries(&table, request.range.unwrap_or_default().into(), has_checksums).await?;
        Ok(Response::new(match next.is_none() && digest(&records) == request.digest {
            true => v1::CompareResponse { is_equal: true, has_checksums, ..Default::default() },
            false => v1::CompareResponse {
                is_equal: false,
                records,
                next: next.unwrap_or_default(),
                has_checksums,
            },
        }))
    }

    async fn fetch(&self, request: Request<v1::FetchRequest>) -> Result<Response<v1::SiteRecords>, Status> {
        let linked = self.admit(&request, request.get_ref().call.as_ref())?;
        let (table, request) = (self.whole_table(&linked).await?, request.into_inner());
        let mut records = read_some(&table, &request.keys, request.keys_only).await?;
        // The `position` of an absent record is the version of its deletion, or the highest that this may have had.
        let absent: Vec<_> =
            records.iter().filter(|record| record.version == 0).map(|record| record.key.clone()).collect();
        let versions = table.last_versions(&absent).await.map_err(Error::from)?;
        // A key that was written meanwhile shows the version of that write.
        let again = read_some(&table, &absent, true).await?;
        let absent = records.iter_mut().filter(|record| record.version == 0).zip(versions).zip(again);
        for ((record, (version, discarded)), _) in absent.filter(|(_, again)| again.version == 0) {
            record.position = if version == 0 { discarded } else { version };
        }
        Ok(Response::new(v1::SiteRecords { records }))
    }
}
