//! `undb run`: one role as a process of its own.

pub mod listeners;
pub mod role;
pub mod settings;

use crate::exit::{Exit, Failure, Outcome};
use crate::{output, traces};
use role::Role;
use settings::Settings;
use std::path::PathBuf;
use std::time::Duration;
use undb_runtime::admin::{self, Pages, Readiness};
use undb_runtime::{Shutdown, Tasks, rpc, telemetry};

const EXAMPLES: &str = "\
Examples:
  undb run store --print-config > store.toml      every setting with its unit and default
  undb run store --config store.toml --admin 127.0.0.1:9101
  UNDB_LOG=info,undb_store=debug undb run store --config store.toml --log-format json

Values in the file can refer to environment variables: \"${NAME}\" is replaced by the value of NAME,
${NAME+1} by its numeric value plus one, and $${ by a literal ${. Keys and comments are not
expanded. A variable that is not set is an error. The PEM files in a role's [tls] section are
reloaded within 10 seconds of a change, without a restart.

SIGTERM shuts a role down gracefully: a store first transfers its leaders and flushes. A second
SIGTERM exits immediately.";

/// Run one role: meta, control, router, access, store, proxy, graph, planner or link
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Role to run
    #[arg(value_enum)]
    role: Role,
    /// TOML configuration file; unknown settings are rejected
    #[arg(long, value_name = "FILE", required_unless_present = "print_config")]
    config: Option<PathBuf>,
    /// Print the documented default configuration
    #[arg(long)]
    print_config: bool,
    /// Refuse to start a store or metadata member unless encryption_key_file is set and supported
    #[arg(long)]
    encrypted: bool,
    #[command(flatten)]
    plaintext: PlaintextFlag,
    #[command(flatten)]
    process: Process,
}

/// The explicit choice of a network without TLS.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct PlaintextFlag {
    /// Allow listening beyond loopback without a certificate, so that tokens and values travel in plaintext
    #[arg(long, env = "UNDB_ALLOW_PLAINTEXT", value_parser = clap::builder::BoolishValueParser::new())]
    pub allow_plaintext: bool,
}

/// What every process has beside its role.
#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Process")]
pub struct Process {
    /// Listen address for /metrics, /healthz, /readyz and a store's /replicas; proxy, graph and planner
    /// also serve /healthz and /readyz on their HTTP address
    #[arg(long, env = "UNDB_ADMIN", value_name = "HOST:PORT")]
    pub admin: Option<String>,
    #[command(flatten)]
    pub log: LogFlags,
}

/// How it logs, to stderr.
#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Process")]
pub struct LogFlags {
    /// Log format: text or json
    #[arg(long, env = "UNDB_LOG_FORMAT", value_name = "FORMAT", default_value = "text")]
    pub log_format: telemetry::Format,
    /// Log filter, such as info,undb_store=debug
    #[arg(long, env = "UNDB_LOG", value_name = "FILTER")]
    pub log: Option<String>,
}

impl LogFlags {
    /// Starts metrics and logging.
    pub fn start(&self, default_filter: &str) -> Outcome<()> {
        admin::install_metrics();
        telemetry::init(self.log_format, self.log.as_deref().unwrap_or(default_filter))?;
        Ok(())
    }
}

/// Longest orderly end; each role may have a shorter one of its own.
const GRACE: Duration = Duration::from_secs(30);

/// Prints a configuration, or runs a role until a signal.
pub async fn run(args: Args) -> Outcome {
    if args.print_config {
        output::bytes(args.role.documented_config().as_bytes())?;
        return Ok(Exit::Ok);
    }
    let path = args.config.ok_or_else(|| Failure::usage("give --config FILE"))?;
    // openraft warns of each message that fails: a thousand lines a second for one store that is away. Our links say it once.
    args.process.log.start("info,openraft=error")?;
    let settings = Settings::load(args.role, &path, None)?;
    if args.encrypted && !settings.is_encrypted() {
        let message = "--encrypted requires a store or metadata member with encryption_key_file in its \
             configuration (docs/operate/encryption.md)";
        return Err(Failure::invalid(message));
    }
    let refusals = settings.listeners().refusals(args.plaintext.allow_plaintext).await;
    if let Some(refusal) = refusals.into_iter().next() {
        return Err(refusal);
    }
    let exporter = match args.role {
        Role::Store => traces::start("store")?,
        Role::Proxy => traces::start("proxy")?,
        Role::Graph => traces::start("graph")?,
        _ => None,
    };
    undb_runtime::make_files_private();
    let shutdown = Shutdown::on_signals(GRACE);
    let (readiness, pages) = (Readiness::default(), Pages::default());
    let tasks = Tasks::new(shutdown.clone());
    if let Some(address) = &args.process.admin {
        // Before the role: while it waits for others, /readyz says so.
        let listener = rpc::bind(address, "--admin").await?;
        readiness.register("started", || Err("the role is starting".into()));
        let router = admin::router_with(readiness.clone(), pages.clone());
        tasks.spawn_critical("admin", admin::serve(listener, router, shutdown.clone()));
    }
    let ended = args.role.run(settings, &readiness, &pages, &shutdown).await;
    shutdown.begin();
    let admin_ended = tasks.join().await.map_err(Failure::local);
    if let Some(exporter) = exporter {
        exporter.stop().await;
    }
    ended.and(admin_ended)?;
    Ok(Exit::Ok)
}
