//! The connections to other sites, which all links of a process share.

use crate::Result;
use crate::peer::tokens_of;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use undb_proto::v1::link_client::LinkClient;
use undb_runtime::{Bearer, Credentials, Tls, TlsFiles, rpc};
use undb_spec::LinkSite;

/// The first streams get a connection each, because a connection has one flow-control window.
const UNSHARED_STREAMS: usize = 8;
/// A server accepts 100 calls on one connection.
const USERS_MAX: usize = 64;
/// A connection for short calls takes no new users after this time. A link asks again after each failure, and so sees a
/// corrected Secret.
const OPEN_FOR: Duration = Duration::from_secs(1);

/// A connection. It closes when its last user drops it.
pub(crate) type Channel = Arc<LinkClient<rpc::AuthChannel>>;

/// What a connection carries. Short calls must not wait behind streams.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Traffic {
    Calls,
    Streams,
}

/// The endpoint, the Secret and the traffic.
type PoolKey = (String, Option<String>, Traffic);
type Pool = Vec<(Instant, Weak<LinkClient<rpc::AuthChannel>>)>;

pub(crate) struct Channels {
    secrets_dir: PathBuf,
    pools: Mutex<HashMap<PoolKey, Pool>>,
}

impl Channels {
    pub fn new(secrets_dir: PathBuf) -> Self {
        Self { secrets_dir, pools: Mutex::default() }
    }

    pub fn to(&self, site: &LinkSite, traffic: Traffic) -> Result<Channel> {
        let mut pools = self.pools.lock();
        let pool = pools.entry((site.endpoint.clone(), site.secret_name.clone(), traffic)).or_default();
        pool.retain(|(opened, channel)| {
            channel.strong_count() > 0 && (traffic == Traffic::Streams || opened.elapsed() < OPEN_FOR)
        });
        let least_used = pool.iter().map(|(_, channel)| channel).min_by_key(|channel| channel.strong_count());
        let is_shared = traffic == Traffic::Calls || pool.len() >= UNSHARED_STREAMS;
        if let Some(channel) = least_used
            .filter(|channel| is_shared && channel.strong_count() < USERS_MAX)
            .and_then(Weak::upgrade)
        {
            return Ok(channel);
        }
        let channel = self.connect(site)?;
        pool.push((Instant::now(), Arc::downgrade(&channel)));
        Ok(channel)
    }

    fn connect(&self, site: &LinkSite) -> Result<Channel> {
        let mut credentials = Credentials::default();
        if let Some(secret) = &site.secret_name {
            credentials.bearer = Bearer::from(Some(tokens_of(&self.secrets_dir, secret)?));
            let ca_file = Some(self.secrets_dir.join(secret).join("ca.crt")).filter(|file| file.exists());
            let open = |ca_file| Tls::open(TlsFiles { ca_file, cert_file: None, key_file: None });
            credentials.tls = ca_file.map(open).transpose()?;
        }
        let client = LinkClient::new(rpc::patient_channel(&site.endpoint, credentials)?);
        Ok(Arc::new(client.max_decoding_message_size(rpc::MESSAGE_BYTES_MAX)))
    }
}
