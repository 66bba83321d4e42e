//! Pods, the way every role of UNDB runs.
//!
//! ```text
//! RolePod { role, image, config ... } --template--> PodTemplateSpec --merge--> with what the user set
//!                                      restart_hash: of what a running Pod must be restarted for
//! ```
//! Every Pod: not root, no privileges, a read-only root file system, no token of the API server (but access, for TokenReviews), one
//! volume with its files (`/etc/undb`: config.toml, token, tls/), probes on a plain port. Stores and metadata
//! members have no liveness probe, because the kubelet would stop them without asking the availability gate.
//!
//! Where to look: names and addresses -> `names`; the Pod -> `pod`; what users may set -> `merge`;
//! Services, budgets, network policies -> `service`.
//!
//! ## What the operator repairs
//!
//! - The operator recreates a store's Pod that the kubelet has ended, for example under node pressure or during a node
//!   shutdown.
//! - Kubernetes restarts a process without data if its health endpoint has not responded for two minutes. Stores and metadata
//!   members have no liveness probe, because such a restart would bypass the availability gate and could interrupt a long
//!   recovery.
//! - The operator spreads new stores strictly over zones. A store that has a volume returns to it, however uneven the zones
//!   are.

mod defaults;
mod deployment;
mod hash;
mod merge;
pub mod names;
mod platform;
mod pod;
mod pull_secrets;
mod quantity;
mod secrets;
mod service;

pub use defaults::{can_declare_plaintext, listen_address, with_default_requests};
pub use deployment::{Progress, Replicas, deployment, progress, refusal};
pub use hash::{Restart, restart_hash};
pub use merge::{TemplateError, merge, parse_resources};
pub use names::{Instance, Role, labels, selector};
pub use platform::{Platform, parse_labels};
pub use pod::{BEGUN, CONTAINER, DATA_DIR, DATA_VOLUME, Data, FILES_DIR, RolePod, set_shutdown_delay};
pub use pull_secrets::default_pull_secrets;
pub use quantity::{amount, bytes, memory_limit_bytes};
pub use secrets::{SITE_SECRETS_DIR, mount_site_secrets};
pub use service::{budget, expose, headless_service, narrow, network_policy, service};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

/// The label of every object: which ControlPlane it belongs to.
pub const LABEL_CONTROL_PLANE: &str = "undb.io/control-plane";
/// Which part of the platform a Pod is.
pub const LABEL_COMPONENT: &str = "undb.io/component";
/// Which StoreCluster a store belongs to.
pub const LABEL_STORE_CLUSTER: &str = "undb.io/store-cluster";
/// Which Store a Pod, a volume claim or a budget belongs to.
pub const LABEL_STORE: &str = "undb.io/store";
/// On Pods: what `restart_hash` was when the Pod was made.
pub const ANNOTATION_TEMPLATE_HASH: &str = "undb.io/template-hash";
/// On a ControlPlane or a Router: a new value asks for a rolling restart.
pub const ANNOTATION_RESTART: &str = "undb.io/restartedAt";
/// Who looks after an object.
pub const LABEL_MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// Who writes, for server-side apply and in `managed-by`.
pub const FIELD_MANAGER: &str = "undb-operator";

/// Words of the kubelet for a container that does not start by waiting.
pub const KUBELET_STALLING: [&str; 7] = [
    "ImagePullBackOff",
    "ErrImagePull",
    "InvalidImageName",
    "ErrImageNeverPull",
    "CrashLoopBackOff",
    "CreateContainerConfigError",
    "CreateContainerError",
];

/// Formats labels as a selector.
pub fn selector_text(labels: &std::collections::BTreeMap<String, String>) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

/// The kubelet's word for what keeps a container from running, and a sentence.
pub fn kubelet_trouble(pod: &Pod) -> Option<(String, String)> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    let waiting = containers.iter().find_map(|container| container.state.as_ref()?.waiting.as_ref())?;
    let reason = waiting
        .reason
        .clone()
        .filter(|reason| reason != "ContainerCreating" && reason != "PodInitializing")?;
    let message = waiting.message.clone().unwrap_or_default();
    Some((reason.clone(), format!("Pod {} is not running: {reason} {message}", pod.name_any())))
}
