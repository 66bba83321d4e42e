//! The connection to the link processes of another site.

use crate::channels::{Channel, Channels, Traffic};
use crate::site::{Linked, wire_site};
use crate::{Error, Result};
use bytes::Bytes;
use std::path::Path;
use std::time::{Duration, Instant};
use tonic::{Code, Response, Status};
use undb_proto::v1::link_client::LinkClient;
use undb_proto::v1::{self, LinkRecord, LinkStage, SiteRecord, SiteState};
use undb_runtime::{Tokens, rpc};
use undb_sdk::Table;
use undb_spec::LinkSite;

pub(crate) const FETCH_KEYS_MAX: usize = 100;
const FETCHES_WITHIN: Duration = Duration::from_secs(60);

/// Another site of one link.
#[derive(Clone)]
pub(crate) struct Peer {
    pub site: LinkSite,
    pub call: v1::LinkCall,
    channel: Channel,
}

/// Opens the token of a Secret.
pub(crate) fn tokens_of(secrets_dir: &Path, secret: &str) -> Result<Tokens> {
    Tokens::open(secrets_dir.join(secret).join("token"))
        .map_err(|error| Error::Invalid(format!("the Secret {secret} needs a `token`: {error}")))
}

/// Makes the text of another site safe for terminals.
pub(crate) fn printable(text: &str) -> String {
    text.chars().take(500).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

impl Peer {
    pub fn new(linked: &Linked, site: &LinkSite, channels: &Channels, traffic: Traffic) -> Result<Self> {
        let from = linked.spec.site_named(&linked.spec.site).map(wire_site);
        let call = v1::LinkCall { table: linked.spec.table.clone(), from, to: Some(wire_site(site)) };
        Ok(Self { site: site.clone(), call, channel: channels.to(site, traffic)? })
    }

    pub fn client(&self) -> LinkClient<rpc::AuthChannel> {
        LinkClient::clone(&self.channel)
    }

    /// Waits for the answer to a call.
    pub async fn answer<T>(
        &self,
        within: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T> {
        let answer = tokio::time::timeout(within, call)
            .await
            .unwrap_or_else(|_| Err(Status::unavailable("it timed out")));
        answer.map(Response::into_inner).map_err(|status| self.failed(&status))
    }

    pub fn failed(&self, status: &Status) -> Error {
        let endpoint = &self.site.endpoint;
        let said = printable(status.message());
        match status.code() {
            Code::OutOfRange => {
                Error::Broken("it no longer has all changes since this site's position, because their retention has ended or it was recovered by force".into())
            }
            Code::FailedPrecondition | Code::NotFound | Code::Unauthenticated => Error::Invalid(said),
            Code::Unimplemented => Error::Invalid(format!("{endpoint} is not the address of a link process")),
            Code::Aborted => Error::Unreachable(format!("its cluster has a problem: {said}")),
            _ => Error::Unreachable(format!(
                "no answer from {endpoint} ({said}); check the site and its endpoint; its Secret needs `ca.crt` if it uses TLS, and none otherwise"
            )),
        }
    }

    /// Reads the records of the first keys, at least one. An absent record has the version 0.
    pub async fn fetch(&self, keys: &[Bytes], keys_only: bool) -> Result<Vec<SiteRecord>> {
        let keys = &keys[..keys.len().min(FETCH_KEYS_MAX)];
        let request = v1::FetchRequest { call: Some(self.call.clone()), keys: keys.to_vec(), keys_only };
        let records = self.answer(FETCHES_WITHIN, self.client().fetch(request)).await?.records;
        if records.is_empty() || !records.iter().map(|record| &record.key).eq(keys.iter().take(records.len()))
        {
            return Err(Error::Invalid("it has answered with other keys than were asked for".into()));
        }
        Ok(records)
    }

    /// Exchanges states, and refuses a site whose table cannot be linked with this one.
    pub async fn greet(
        &self,
        linked: &Linked,
        table: &Table,
        request: v1::GreetRequest,
        within: Duration,
    ) -> Result<Greeting> {
        let own = linked.state(table);
        let request = v1::GreetRequest { call: Some(self.call.clone()), state: Some(own.clone()), ..request };
        let mut state = self.answer(within, self.client().greet(request)).await?;
        crate::formats::check_site(linked, &state)?;
        let (record, ours) = (state.link.take().unwrap_or_default(), &linked.record);
        let why = if state.partitioning != own.partitioning {
            "its table has another type of partitioning; create it anew with the same `spec.partitioning.type`"
        } else if let Some(refusal) = crate::formats::other_key_form(linked, &own, &state, &record) {
            refusal
        } else if record.is_active != ours.is_active {
            "its link has another spec.mode"
        } else if let Some(refusal) = unwanted_plaintext(linked, &state, &record) {
            refusal
        } else {
            return Ok(Greeting {
                has_same_sites: state.sites == own.sites,
                record,
                state,
                heard: Instant::now(),
            });
        };
        Err(Error::Invalid(why.into()))
    }
}

/// Refuses to join a site if only one of the two is encrypted, and that one has not consented. The direction makes no
/// difference, because either site can become the primary.
fn unwanted_plaintext(own: &Linked, other: &SiteState, record: &LinkRecord) -> Option<&'static str> {
    if own.record.stage() != LinkStage::Pending || record.stage() == LinkStage::Pending {
        return None;
    }
    match (own.is_encrypted, other.is_encrypted) {
        (None | Some(false), Some(true)) if !other.allows_unencrypted => Some(
            "its table is on encrypted stores, but this site's is not; move this table to an encrypted StoreCluster, or set \
             spec.allowUnencrypted in the TableLink of that site",
        ),
        (Some(true), Some(false)) if !own.spec.allow_unencrypted => Some(
            "its table is on unencrypted stores, and would receive this site's writes; move that table to an encrypted \
             StoreCluster, or set spec.allowUnencrypted in the TableLink of this site",
        ),
        _ => None,
    }
}

/// What another site has said.
#[derive(Clone, Debug)]
pub(crate) struct Greeting {
    pub record: LinkRecord,
    pub has_same_sites: bool,
    pub state: SiteState,
    pub heard: Instant,
}
