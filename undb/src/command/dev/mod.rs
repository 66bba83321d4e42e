//! `undb dev`: a whole cluster in one process on one directory. Only a composition: each part is what
//! `undb run` starts.
//!
//! ```text
//! DIR/ LOCK        held while a process runs
//!      dev.json    how many stores there are
//!      admin-token generated for --token-file without --admin-token-file
//!      control/    metadata member, last good routes
//!      metadata.sqlite   its cold backup; recover.toml, once metadata was lost
//!      store-N/    one store each
//!      proxy/      last good routes
//!      graph/      the same, of the graph proxy
//! start: control plane on --api -> stores on free ports -> default table ready -> proxies, planner -> `ready`
//! end:   proxies, planner -> stores -> control plane
//! ```
//!
//! `proxy/`, `graph/` and `control/routes` can be made again; everything else goes only with DIR.

mod addresses;
mod directory;
mod link;
mod lost;
mod start;
mod storage;

use crate::bytes_text::counted;
use crate::command::run::{LogFlags, PlaintextFlag};
use crate::exit::{Exit, Failure, Outcome};
use crate::{output, traces};
use addresses::Addresses;
use directory::Directory;
use start::Cluster;
use std::path::PathBuf;
use std::time::Duration;
use undb_runtime::Shutdown;
use undb_store::directory::KeyFile;

const EXAMPLES: &str = "\
Examples:
  undb dev                                   three stores on 127.0.0.1, data in ./undb-data
  undb dev --dir /tmp/try --stores 5
  undb dev --tables default,sessions         redis://localhost:7379/1 selects the table `sessions`
  undb dev --api 0.0.0.0:7380 --token-file token --allow-plaintext

Then, in another terminal:
  undb kv put hello world
  redis-cli -p 7379 get hello
  curl http://127.0.0.1:7381/readyz
  curl --json '{\"query\": \"CREATE (n:Hello) RETURN n\"}' http://127.0.0.1:7382/v1/graphs/graph/cypher
  undb status

Data is kept across restarts. Ctrl-C shuts down gracefully, and a second Ctrl-C exits immediately.
Set UNDB_LOG=info for more log output.";

/// Run a complete cluster in one process, for development and evaluation
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Data directory
    #[arg(long, default_value = "./undb-data", value_name = "DIR")]
    pub dir: PathBuf,
    /// Listen address of the API, which clients pass as --endpoint
    #[arg(long, default_value = "127.0.0.1:7380", value_name = "HOST:PORT")]
    pub api: String,
    /// Listen address for Redis clients
    #[arg(long, default_value = "127.0.0.1:7379", value_name = "HOST:PORT")]
    pub resp: String,
    /// Listen address for the HTTP API, /healthz and /readyz
    #[arg(long, default_value = "127.0.0.1:7381", value_name = "HOST:PORT")]
    pub http: String,
    /// Listen address of the gRPC gateway [default: 127.0.0.1:7384, or a free port if the --api port is not
    /// 7380]
    #[arg(long, value_name = "HOST:PORT")]
    pub grpc: Option<String>,
    /// Listen address for Bolt (Neo4j drivers) [default: 127.0.0.1:7687, or a free port if the --api port is
    /// not 7380]
    #[arg(long, value_name = "HOST:PORT")]
    pub bolt: Option<String>,
    /// Listen address for the graph HTTP API [default: 127.0.0.1:7382, or a free port if the --api port is
    /// not 7380]
    #[arg(long, value_name = "HOST:PORT")]
    pub graph_http: Option<String>,
    /// Listen address for the web console [default: 127.0.0.1:7383, or a free port if the --api port is not
    /// 7380]
    #[arg(long, value_name = "HOST:PORT")]
    pub console: Option<String>,
    /// Listen address for /metrics, which needs no token [default: 127.0.0.1:7386, or a free port if the --api
    /// port is not 7380]
    #[arg(long, value_name = "HOST:PORT")]
    pub admin: Option<String>,
    /// Listen address for the link processes of other sites [default: as before; at first 127.0.0.1:7385, or a
    /// free port if the --api port is not 7380]
    #[arg(long, value_name = "HOST:PORT")]
    pub link: Option<String>,
    /// API address of another site of linked tables, to which the proxies follow a switchover; may be repeated
    #[arg(long, value_name = "HOST:PORT")]
    pub other_site: Vec<String>,
    /// File with the client token of each --other-site, in the same order; required with --token-file
    #[arg(long, value_name = "FILE", requires = "other_site")]
    pub other_site_token_file: Vec<PathBuf>,
    /// Number of stores; can be increased later but not reduced [default: 3, or the previous number]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=16))]
    pub stores: Option<u32>,
    /// Tables to create if missing, in the order of their Redis database numbers
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "default", value_parser = table_name)]
    pub tables: Vec<String>,
    /// File with the token that clients must present; required for non-loopback addresses
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// File with the administrator token, not valid at the proxy [default: DIR/admin-token, generated]
    #[arg(long, value_name = "FILE", requires = "token_file")]
    pub admin_token_file: Option<PathBuf>,
    #[command(flatten)]
    pub plaintext: PlaintextFlag,
    /// Key file from `undb key new` that encrypts the stores and metadata; set it from the first start
    #[arg(long, value_name = "FILE")]
    pub encryption_key_file: Option<PathBuf>,
    #[command(flatten)]
    pub log: LogFlags,
    #[command(flatten)]
    pub storage: storage::StorageFlags,
}

/// A name that a table may have: found out before a cluster is started for it.
fn table_name(name: &str) -> Result<String, String> {
    let table = undb_spec::Object::Table(undb_spec::Table::new("Table", name, Default::default()));
    let wrong = table.violations().into_iter().find(|violation| violation.path == "metadata.name");
    wrong.map_or_else(|| Ok(name.to_owned()), |violation| Err(violation.message))
}

/// For stores to hand over and flush; all of them end together, so there is not much to wait for.
const GRACE: Duration = Duration::from_secs(20);

/// Runs until a signal or a failure.
pub async fn run(mut args: Args) -> Outcome {
    let addresses = Addresses::check(&args).await?;
    // Before anything starts: a bad file is an error of the command line.
    for file in args.token_file.iter().chain(&args.admin_token_file) {
        undb_runtime::read_token_file(file)?;
    }
    let needs_site_tokens = args.token_file.is_some() || !args.other_site_token_file.is_empty();
    if needs_site_tokens && args.other_site_token_file.len() != args.other_site.len() {
        return Err(crate::exit::Failure::usage(
            "give one --other-site-token-file for each --other-site, because this cluster's token is not sent to other sites",
        ));
    }
    if let Some(file) = &args.encryption_key_file {
        KeyFile::read(file)?;
    }
    // openraft calls it an error when one of its tasks ends before another, as they do at every Ctrl-C. What really
    // stops a group is logged by its store, or by metadata.
    args.log.start("warn,openraft=off")?;
    let exporter = traces::start("dev")?;
    undb_runtime::make_files_private();
    let directory = Directory::open(&args.dir, args.stores)?;
    undb_runtime::close_directory(&directory.path);
    if args.token_file.is_some() && args.admin_token_file.is_none() {
        args.admin_token_file = Some(directory.admin_token_file()?);
    }
    let member = lost::Member {
        api: addresses.api_advertise.as_deref().unwrap_or(&addresses.api),
        token_file: args.token_file.as_deref(),
        admin_token_file: args.admin_token_file.as_deref(),
    };
    if let Some(way) = lost::way_back(&directory, &member)? {
        output::note(way);
    }
    let signal = Shutdown::on_signals(GRACE);
    let starting = start::start(&args, &addresses, &directory);
    let cluster = tokio::select! {
        started = starting => started?,
        () = signal.begun() => return Err(Failure::new(Exit::Interrupted, "interrupted during startup")),
    };
    announce(&cluster, &args)?;
    let failed = tokio::select! {
        failed = cluster.failed() => Some(failed),
        () = signal.begun() => None,
    };
    signal.begin();
    let ended = cluster.stop().await;
    if let Some(exporter) = exporter {
        exporter.stop().await;
    }
    match failed {
        Some(failure) => Err(failure),
        None => ended.map(|()| Exit::Ok),
    }
}

/// Tells a person what there is and what to try. The last line begins with `ready`.
fn announce(cluster: &Cluster, args: &Args) -> Outcome<()> {
    let program = std::env::args().next().unwrap_or_else(|| "undb".into());
    let endpoint = match cluster.api.as_str() {
        "127.0.0.1:7380" => String::new(),
        api => format!(" --endpoint {api}"),
    };
    let token = match &args.token_file {
        Some(file) => format!(" --token-file {}", file.display()),
        None => String::new(),
    };
    let client = format!("{endpoint}{token}");
    let admin = match &args.admin_token_file {
        Some(file) => format!("{endpoint} --token-file {}", file.display()),
        None => client.clone(),
    };
    let port = cluster.resp.rsplit(':').next().unwrap_or_default();
    output::line(format!(
        "{}, data in {}; try in another terminal:\n  {program} kv put hello world{client}\n  {program} kv get hello{client}\n  {program} status{admin}\n  redis-cli -p {port} get hello\n  {program} apply -f examples/{admin}",
        counted(cluster.stores(), "store"),
        args.dir.display(),
    ))?;
    output::line(format!(
        "graphs: neo4j://{}, http://{}/v1/graphs/graph/cypher",
        cluster.bolt, cluster.graph_http
    ))?;
    output::line(format!("grpc: {}", cluster.grpc))?;
    output::line(format!("metrics: http://{}/metrics", cluster.admin))?;
    output::line(format!("console: http://{}", cluster.console))?;
    output::line(format!(
        "ready: api {}, redis {}, http http://{}; next: `{program} kv put hello world{client}`, `redis-cli -p {port} get hello`, `{program} status{admin}`",
        cluster.api, cluster.resp, cluster.http
    ))
}
