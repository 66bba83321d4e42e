//! Strangers do what they can at every port of a cluster of separate processes, without a token: thousands of
//! connections that say nothing, little or half of something, bytes that mean nothing, and floods of what makes work.
//! Then somebody with the clients' token is greedy within the rules. Meanwhile another client works: it is served
//! throughout, no process takes more memory than it may, and afterwards all is as it was. At last strangers come to
//! a second cluster, which has TLS.

mod costly;
mod flood;
mod greedy;
mod handshakes;
mod refusals;
mod strangers;
mod uploads;
mod vitals;
mod witness;
mod writers;

use super::{Failure, Run, say};
use crate::harness::{Certificates, Cluster, HarnessError, Shape, Speaks, Tokens, wait_for_table};
use costly::Costly;
use handshakes::Handshake;
use rand::SeedableRng;
use rand::rngs::StdRng;
use refusals::Refusals;
use std::fmt::Display;
use std::pin::pin;
use std::time::Duration;
use strangers::Crowd;
use undb_runtime::TlsPem;
use undb_sdk::{Admin, Options};
use vitals::Vitals;
use witness::Witness;

const CASE: &str = "hostile";
const TOKENS: Tokens = Tokens { client: "token-of-clients", admin: "token-of-administrators" };
/// Fewer descriptors than strangers, so that the bounds are met.
const SHAPE: Shape = Shape { members: 1, stores: 3, tokens: Some(TOKENS), descriptors: Some(2_048) };
/// There from the start.
const TABLE: &str = "default";
/// What a stranger may cost a process: their connections, each with the buffers that it has before anybody
/// knows who it is.
const STRANGERS_BYTES_MAX: u64 = 256 << 20;
/// What a client may cost a process besides: the budgets of a store's configuration, with room for the allocator.
const CLIENT_BYTES_MAX: u64 = 1 << 30;
const LOOKS_EVERY: Duration = Duration::from_millis(250);
/// From here on a run is a long one.
const LONG: Duration = Duration::from_secs(60);
/// Every run holds this many connections at once; a longer one does it again, until the time is over.
const CONNECTIONS: usize = 6_000;

/// Runs the case. All that it does goes to loopback, and is bounded in number.
pub async fn run(run: Run) -> Result<String, Failure> {
    undb_runtime::listen::raise_descriptor_limit();
    say(CASE, format_args!("starting {} stores and the other roles", SHAPE.stores));
    let mut cluster = Cluster::start(SHAPE).await?;
    let plain = without_tls(&mut cluster, run).await;
    let plain = cluster.end(CASE, plain)?;
    say(CASE, format_args!("starting the same with TLS"));
    let certificates = Certificates::issue()?;
    let mut cluster = Cluster::start_with_tls(SHAPE, &certificates).await?;
    let secured = with_tls(&mut cluster, &certificates.ca, run).await;
    let secured = cluster.end(CASE, secured)?;
    Ok(format!("{plain}; with TLS {secured}"))
}

async fn without_tls(cluster: &mut Cluster, run: Run) -> Result<String, Failure> {
    let options = Options::new([cluster.endpoint()]).token(Some(TOKENS.client.into()));
    let (mut ports, resp, http) =
        (cluster.ports().to_vec(), cluster.resp().to_owned(), cluster.http().to_owned());
    ports.push(undb_test_support::Port {
        process: "proxy".into(),
        address: http.clone(),
        speaks: Speaks::Http,
    });
    let mut trial = Trial::begin(cluster, &options).await?;
    one_token_is_not_the_other(&options).await?;

    let refusals = Refusals::of(trial.cluster).await?;
    let started = tokio::time::Instant::now();
    let mut random = StdRng::seed_from_u64(run.seed);
    let mut met = 0;
    loop {
        for crowd in Crowd::ALL {
            let coming = async { Ok(crowd.come(&ports, CONNECTIONS, &mut random).await) };
            met += trial.watch(crowd.name(), STRANGERS_BYTES_MAX, coming).await?.connected;
        }
        let coming = async { Ok(flood::come(&ports).await) };
        met += trial.watch("flood", STRANGERS_BYTES_MAX, coming).await?.connected;
        if started.elapsed() >= run.duration {
            break;
        }
    }
    let refused = refusals.risen(trial.cluster).await?;

    let costly = Costly::prepare(&options, run).await?;
    trial.watch("patterns", CLIENT_BYTES_MAX, costly.patterns(&resp)).await?;
    trial.watch("gets", CLIENT_BYTES_MAX, costly.gets(&resp)).await?;
    trial.watch("scanners", CLIENT_BYTES_MAX, costly.scanners(&options)).await?;
    trial.watch("greedy", CLIENT_BYTES_MAX, greedy::come(&resp, &options, run)).await?;
    trial.watch("uploads", CLIENT_BYTES_MAX, uploads::come(&http)).await?;
    if run.duration >= LONG {
        trial.watch("writers", CLIENT_BYTES_MAX, writers::come(&options)).await?;
    }
    Ok(format!("{met} hostile connections, {refused} refusals counted, {}", trial.end().await?))
}

async fn with_tls(cluster: &mut Cluster, ca: &str, run: Run) -> Result<String, Failure> {
    let tls = TlsPem { ca: ca.into(), cert: None, key: None };
    let options = Options::new([cluster.endpoint()]).token(Some(TOKENS.client.into())).tls(Some(tls.into()));
    // Of the ports for HTTP only the one for the proxy's clients has TLS.
    let ports = cluster.ports().iter().filter(|port| port.speaks != Speaks::Http);
    let addresses: Vec<_> =
        ports.map(|port| port.address.clone()).chain([cluster.http().to_owned()]).collect();
    let mut trial = Trial::begin(cluster, &options).await?;

    let refusals = Refusals::of(trial.cluster).await?;
    let mut met = 0;
    for crowd in Handshake::ALL {
        met +=
            trial.watch(crowd.name(), STRANGERS_BYTES_MAX, crowd.come(&addresses, ca, run)).await?.connected;
    }
    let refused = refusals.risen(trial.cluster).await?;
    Ok(format!("{met} hostile connections, {refused} refusals counted, {}", trial.end().await?))
}

/// A cluster that is tried, and what is seen of it.
struct Trial<'a> {
    cluster: &'a mut Cluster,
    witness: Witness,
    before: Vitals,
    /// The most that a process has held beyond what it held before.
    peak: u64,
}

impl<'a> Trial<'a> {
    async fn begin(cluster: &'a mut Cluster, options: &Options) -> Result<Self, Failure> {
        let table = wait_for_table(options, TABLE).await?;
        let witness = Witness::start(table, options.clone(), cluster.resp());
        // What the witness costs belongs to how it was before.
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(Self { witness, before: Vitals::of(cluster)?, cluster, peak: 0 })
    }

    /// Waits until all is as it was, and says how others have fared.
    async fn end(self) -> Result<String, Failure> {
        self.witness.enters("afterwards");
        Vitals::wait_until_as(self.cluster, &self.before).await?;
        Ok(format!("{}, at most {} MiB more in a process", self.witness.stop().await?, self.peak >> 20))
    }

    /// Lets somebody come, and looks at the processes all the while: what they hold is gone with their guests.
    async fn watch<T: Display>(
        &mut self,
        phase: &'static str,
        bytes_max: u64,
        coming: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.witness.enters(phase);
        let mut coming = pin!(coming);
        loop {
            let left = tokio::time::timeout(LOOKS_EVERY, &mut coming).await;
            let more = Vitals::of(self.cluster)?.check(&self.before, bytes_max)?;
            self.peak = self.peak.max(more);
            if let Ok(report) = left {
                let report = report?;
                say(CASE, format_args!("{phase}: {report}; {}", self.witness.worst()));
                return Ok(report);
            }
        }
    }
}

/// The clients' token opens tables only.
async fn one_token_is_not_the_other(options: &Options) -> Result<(), Failure> {
    let admin = Admin::new(options).map_err(HarnessError::client("making an administrator"))?;
    match admin.delete("tables", TABLE, false).await {
        Err(error) if error.code() == undb_sdk::ErrorCode::PermissionDenied => Ok(()),
        other => Err(Failure::Found(format!("a client asked to delete a table and heard {other:?}"))),
    }
}
