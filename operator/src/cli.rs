//! What can be typed: `undb-operator run | crds | version`.

use crate::ctx::Settings;
use crate::elector::Terms;
use crate::workload::{Platform, parse_labels};
use clap::{ArgAction, Args, Parser, Subcommand, ValueEnum};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// What `--version` prints after the program's name. Scripts rely on the version being the first word.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("BUILD_COMMIT"), ")");

const EXAMPLES: &str = "\
Examples:
  undb-operator crds | kubectl apply --server-side --force-conflicts -f -
                                                           install or upgrade the resource definitions
  undb-operator run --image registry.example/undb:0.1.2    run against the current kubectl context
  undb-operator crds ./crds                                write the definitions to one file per kind

In a cluster, the Helm chart starts `run` and passes its settings as environment variables.

Exit codes: 0 clean shutdown; 2 invalid command line; 3 the API server is unreachable or denies access;
5 the resource definitions are missing or outdated; 11 a port is in use; 14 leadership was lost
(restart it); 20 internal error.";

/// The Kubernetes operator of UNDB. It manages ControlPlane, StoreCluster, Router, Table and related
/// resources, and stops a store's Pod only when every shard on it stays available
#[derive(Debug, Parser)]
#[command(name = "undb-operator", version = VERSION, after_help = EXAMPLES, disable_help_subcommand = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the operator. Every replica serves the eviction webhook, and the leader runs the controllers
    Run(Box<Run>),
    /// Print the resource definitions, or write them as files into a directory
    Crds {
        /// Directory to write one file per kind into. Default: print all definitions
        dir: Option<PathBuf>,
    },
    /// Print the version and the commit
    Version,
}

/// How a line of the log looks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// Whether the gate is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum UnsafeGate {
    /// Every stop of a store is asked for
    On,
    /// TESTS ONLY: every question is answered yes, and shards go down
    Off,
}

/// Settings of `run`.
#[derive(Clone, Debug, Args)]
pub struct Run {
    /// Default UNDB image for resources that set none. A resource records it in its status and keeps it
    #[arg(long, env = "UNDB_IMAGE", value_name = "IMAGE")]
    pub image: String,
    /// Pull Secrets for every Pod whose podTemplate names none, separated by commas
    #[arg(long, env = "UNDB_IMAGE_PULL_SECRETS", value_delimiter = ',', value_name = "SECRETS")]
    pub image_pull_secrets: Vec<String>,
    /// PriorityClass of stores and metadata members whose podTemplate names none
    #[arg(long, env = "UNDB_PRIORITY_CLASS", value_name = "NAME")]
    pub priority_class: Option<String>,
    /// Labels for every Pod and object that the operator creates, as KEY=VALUE separated by commas
    #[arg(long, env = "UNDB_COMMON_LABELS", value_name = "LABELS", value_parser = parse_labels)]
    pub common_labels: Option<BTreeMap<String, String>>,
    /// Leave runAsUser, runAsGroup and fsGroup of the Pods to the platform, as OpenShift requires
    #[arg(long, env = "UNDB_PLATFORM_USER_IDS", action = ArgAction::Set, num_args = 0..=1, default_value = "false",
        default_missing_value = "true", value_name = "BOOL", value_parser = parse_switch)]
    pub platform_user_ids: bool,
    /// Addresses of the operator's Pod, separated by commas. If one is IPv6, all processes listen on both IP families
    #[arg(long, env = "UNDB_POD_IPS", value_delimiter = ',', value_name = "ADDRESSES")]
    pub pod_ips: Vec<String>,
    /// Let node autoscalers evict stores. The eviction webhook must have the failure policy Fail
    #[arg(long, env = "UNDB_NODE_AUTOSCALING", action = ArgAction::Set, num_args = 0..=1, default_value = "false",
        default_missing_value = "true", value_name = "BOOL", value_parser = parse_switch)]
    pub node_autoscaling: bool,
    /// Let the stores' budgets allow evictions. The eviction webhook must have the failure policy Fail
    #[arg(long, env = "UNDB_PERMISSIVE_BUDGETS", action = ArgAction::Set, num_args = 0..=1, default_value = "false",
        default_missing_value = "true", value_name = "BOOL", value_parser = parse_switch)]
    pub permissive_budgets: bool,
    /// The operator's own namespace, which holds its Lease and the webhook's Secret
    #[arg(long, env = "POD_NAMESPACE", default_value = "default", value_name = "NAMESPACE")]
    pub namespace: String,
    /// Name of the operator's own Pod, used in events and as the holder of the Lease
    #[arg(long, env = "POD_NAME", default_value = "undb-operator", value_name = "NAME")]
    pub pod_name: String,
    /// Comma-separated namespaces to watch. Default: all namespaces
    #[arg(long, env = "UNDB_WATCH_NAMESPACES", value_delimiter = ',', value_name = "NAMESPACES")]
    pub watch_namespaces: Vec<String>,
    /// Watch Tables in all namespaces, so that teams can use the databases in the watched namespaces
    #[arg(long, env = "UNDB_TEAMS", action = ArgAction::Set, num_args = 0..=1, default_value = "false",
        default_missing_value = "true", value_name = "BOOL", value_parser = parse_switch)]
    pub teams: bool,
    /// Name of the Lease used for leader election
    #[arg(long, default_value = "undb-operator", value_name = "NAME")]
    pub lease: String,
    /// How long the other replicas wait before they replace an unresponsive leader (3 to 300)
    #[arg(long, env = "UNDB_LEASE_SECONDS", default_value_t = 15, value_name = "SECONDS",
        value_parser = clap::value_parser!(u64).range(3..=300))]
    pub lease_seconds: u64,
    /// Listen address of the eviction webhook (HTTPS)
    #[arg(long, env = "UNDB_WEBHOOK_LISTEN", default_value = "0.0.0.0:9443", value_name = "HOST:PORT")]
    pub webhook_listen: String,
    /// Listen address for /healthz, /readyz and /metrics (plain HTTP)
    #[arg(long, env = "UNDB_ADMIN", default_value = "0.0.0.0:9090", value_name = "HOST:PORT")]
    pub admin: String,
    /// Log format
    #[arg(long, env = "UNDB_LOG_FORMAT", value_enum, default_value = "text")]
    pub log_format: LogFormat,
    /// Log filter, for example `info` or `info,undb_operator=debug`
    #[arg(long, env = "UNDB_LOG", default_value = "info,kube=warn", value_name = "FILTER")]
    pub log: String,
    /// Time limit for a graceful shutdown. Keep it below the Pod's termination grace period
    #[arg(long, default_value = "25", value_name = "SECONDS")]
    pub grace_seconds: u64,
    /// Test setting, only read from the environment
    #[arg(long, env = "UNDB_UNSAFE_GATE", value_enum, default_value = "on", hide = true)]
    pub unsafe_gate: UnsafeGate,
}

/// An empty variable counts as unset.
fn parse_switch(text: &str) -> Result<bool, std::str::ParseBoolError> {
    if text.is_empty() { Ok(false) } else { text.parse() }
}

impl Run {
    /// What controllers see of it.
    pub fn settings(&self) -> Settings {
        let namespaces = self.watch_namespaces.iter().map(|name| name.trim().to_owned());
        Settings {
            image: self.image.clone(),
            image_pull_secrets: self
                .image_pull_secrets
                .iter()
                .filter(|name| !name.is_empty())
                .cloned()
                .collect(),
            platform: Platform {
                priority_class: self.priority_class.clone().filter(|name| !name.is_empty()),
                common_labels: self.common_labels.clone().unwrap_or_default(),
                assigns_user_ids: self.platform_user_ids,
                has_ipv6: self.has_ipv6(),
                has_node_autoscaling: self.node_autoscaling,
                has_permissive_budgets: self.permissive_budgets,
            },
            namespace: self.namespace.clone(),
            pod_name: self.pod_name.clone(),
            watch_namespaces: namespaces.filter(|name| !name.is_empty()).collect(),
            has_teams: self.teams,
            unsafe_gate_off: self.unsafe_gate == UnsafeGate::Off,
        }
    }

    fn has_ipv6(&self) -> bool {
        self.pod_ips.iter().any(|address| address.trim().parse::<std::net::Ipv6Addr>().is_ok())
    }

    /// Extends a listen address for all IPv4 interfaces to IPv6, if the Pod has such an address.
    pub fn listen_address(&self, address: &str) -> String {
        match address.strip_prefix("0.0.0.0:") {
            Some(port) if self.has_ipv6() => format!("[::]:{port}"),
            _ => address.to_owned(),
        }
    }

    /// The times of the election.
    pub fn terms(&self) -> Terms {
        Terms::of(Duration::from_secs(self.lease_seconds))
    }

    /// How long an orderly end may take.
    pub fn grace(&self) -> Duration {
        Duration::from_secs(self.grace_seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_sound_and_teaches() {
        Cli::command().debug_assert();
        let help = Cli::command().render_long_help().to_string();
        assert!(
            help.contains("kubectl apply --server-side --force-conflicts -f -")
                && help.contains("Exit codes"),
            "{help}"
        );
    }

    #[test]
    fn empty_platform_settings_count_as_unset() {
        let parse = |class: &str, labels: &str, ids: &str| {
            let flags = ["--priority-class", class, "--common-labels", labels, "--platform-user-ids", ids];
            let args = ["undb-operator", "run", "--image", "undb:1"].into_iter().chain(flags);
            match Cli::try_parse_from(args).expect("parses").command {
                Command::Run(run) => run.settings().platform,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(parse("", "", ""), Platform::default());
        let set = parse("high", "a=b,c=d", "true");
        assert_eq!((set.priority_class.as_deref(), set.common_labels.len()), (Some("high"), 2));
        assert!(set.assigns_user_ids);
    }

    #[test]
    fn ipv6_is_used_only_if_the_pod_has_such_an_address() {
        for (addresses, expected) in [
            ("", "0.0.0.0:9090"),
            ("10.0.0.1", "0.0.0.0:9090"),
            ("fd00::1", "[::]:9090"),
            ("10.0.0.1,fd00::1", "[::]:9090"),
        ] {
            let args = ["undb-operator", "run", "--image", "undb:1", "--pod-ips", addresses];
            let Command::Run(run) = Cli::try_parse_from(args).expect("parses").command else {
                panic!("not run")
            };
            assert_eq!(run.listen_address(&run.admin), expected);
            assert_eq!(run.listen_address("127.0.0.1:1"), "127.0.0.1:1");
            assert_eq!(run.settings().platform.has_ipv6, expected.starts_with('['));
        }
    }

    #[test]
    fn no_namespaces_means_all_of_them() {
        let parse = |list: &str| {
            let args = ["undb-operator", "run", "--image", "undb:1", "--watch-namespaces", list];
            match Cli::try_parse_from(args).expect("parses").command {
                Command::Run(run) => run.settings(),
                other => panic!("{other:?}"),
            }
        };
        assert!(parse("").watches("any"));
        let two = parse("a, b");
        assert!(two.watches("a") && two.watches("b") && !two.watches("c"));
        assert!(!two.unsafe_gate_off);
    }
}
