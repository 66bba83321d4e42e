//! The link process: the one address that a site shows to the other sites of its linked tables (docs/internals/links.md).
//!
//! ```text
//! site.rs        this site's links, as cluster control reports them
//! serve.rs       answers other sites; send.rs streams changes to them, and boundary.rs says where no write is partial
//! transactions.rs  says which transactions a stream has delivered only in part
//! worker.rs      looks after one link, with a remote.rs for each other site
//! pull.rs        receives one site's changes; staging.rs groups them, and ledger.rs writes them with their progress
//! bookmarks.rs   reads the progress that old releases saved in a system table
//! steps.rs       takes a link through joining and switchovers, and rejoin.rs through the return of an active site
//! fork.rs        which writes a site has seen, and lost.rs which of the others belong together
//! compare.rs     compares two sites, for verify.rs and repair.rs
//! ```
//! ## Invariants
//! - A process may stop at any moment. Applying a record twice or late changes nothing.
//! - Progress is never recorded before the changes that it covers.
//! - While a site holds only a part of some changes that belong together, at least one of its shards says so.
//! - It never decides who may write. Metadata records that, and the shards enforce it.

mod bookmarks;
mod boundary;
mod channels;
mod collections;
mod compare;
mod config;
mod error;
mod fork;
mod formats;
mod ledger;
mod lost;
mod peer;
mod pull;
mod records;
mod rejoin;
mod remote;
mod repair;
mod send;
mod serve;
mod site;
mod staging;
mod steps;
mod transactions;
mod verify;
mod worker;

pub use compare::{Comparison, Tally};
pub use config::Config;
pub use error::Error;
pub use fork::SeenVersions;
pub use lost::{NO_GROUP, UNKNOWN_GROUP};
pub use records::is_graph;
pub use repair::Replaced;
pub use serve::UNLISTED;
pub use steps::DAMAGE;
pub use verify::Difference;

use futures::future::BoxFuture;
use site::Site;
use std::net::SocketAddr;
use std::sync::Arc;
use undb_proto::v1::link_server::LinkServer;
use undb_runtime::admin::Readiness;
use undb_runtime::{Role, RuntimeError, Shutdown, TaskFailure, Tasks, Tls, rpc};
use undb_sdk::{Options, TlsOptions};

/// The largest request of another site is a list of keys.
const REQUEST_BYTES_MAX: usize = 8 << 20;

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A link process that has been started.
pub type Running = undb_runtime::Running<LinkProcess>;

/// The state of a running link process.
#[derive(Debug)]
pub struct LinkProcess {
    /// The address on which it listens.
    pub address: SocketAddr,
}

impl Role for LinkProcess {
    type Error = TaskFailure;

    fn outcome(&self, tasks: Result<(), TaskFailure>) -> Result<(), TaskFailure> {
        tasks
    }
}

/// Starts a link process. It does not wait for its cluster.
pub fn start(
    config: Config,
    readiness: Readiness,
    shutdown: Shutdown,
) -> BoxFuture<'static, Result<Running>> {
    Box::pin(async move {
        let listener = rpc::bind(&config.listen, "listen").await?;
        let address = listener.local_addr().map_err(|error| RuntimeError::Serve(error.to_string()))?;
        let tls = config.tls.as_ref().map(Tls::open_server).transpose()?;
        let mut options =
            Options::new(config.endpoints.clone()).tls(config.tls.clone().map(TlsOptions::Files));
        options.token_file.clone_from(&config.admin_token_file);
        let mut site = Site::new(options, config.secrets_dir.clone())?;
        site.staging = Arc::new(staging::StagingBudget::new(match config.catch_up_bytes {
            0 => undb_runtime::memory_bytes() / 4,
            bytes => bytes,
        }));
        let site = Arc::new(site);
        let endpoint = config
            .advertise
            .clone()
            .or_else(|| (!address.ip().is_unspecified()).then(|| address.to_string()));

        let tasks = Tasks::new(shutdown.clone());
        let is_open = config.admin_token_file.is_none() && config.tls.is_none();
        let service = LinkServer::new(serve::Service::new(site.clone(), is_open))
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .max_encoding_message_size(rpc::MESSAGE_BYTES_MAX);
        tasks.spawn_critical("link rpc", rpc::serve_over(listener, tls, rpc::Routes::new(service), shutdown));
        tasks.spawn_until_end("links", site.keep_links(endpoint.unwrap_or_default()));
        Ok(Running::new(LinkProcess { address }, tasks, readiness))
    })
}
