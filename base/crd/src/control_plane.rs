//! ControlPlane: metadata, cluster control and access of one UNDB.

use super::rules::{Rule, rule};
use super::{Condition, NetworkPolicySpec, Time, UpgradeStatus};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use undb_spec::is_default;
use undb_spec::{ByteSize, EncryptionSpec, PodTemplate, ResourcesSpec, ServerSettings, VolumeRetention};

/// The rules on certificates and on the size of the volumes. The others are in `rules`.
pub(super) const RULES: &[Rule] = &[
    // A request that no claim has accepted may be withdrawn.
    rule(
        "ControlPlane",
        "",
        "!has(self.spec.metadata) || !has(oldSelf.spec.metadata) || !isQuantity(string(self.spec.metadata.storage.size)) || quantity(string(self.spec.metadata.storage.size)).compareTo(quantity(string(oldSelf.spec.metadata.storage.size))) >= 0 || (has(oldSelf.status) && has(oldSelf.status.metadataVolumeSize) && quantity(string(self.spec.metadata.storage.size)).compareTo(quantity(string(oldSelf.status.metadataVolumeSize))) >= 0)",
        "a volume cannot shrink; keep at least the size in status.metadataVolumeSize",
    )
    .field(".spec.metadata.storage.size"),
    rule(
        "ControlPlane",
        "spec.tls",
        "!has(self.secretName) || !(has(self.issuerRef) || has(self.extraDnsNames) || has(self.extraIpAddresses))",
        "secretName provides a finished certificate; remove issuerRef, extraDnsNames and extraIpAddresses, and put the names into that certificate",
    ),
    rule(
        "ControlPlane",
        "spec.tls",
        "self.enabled || !(has(self.secretName) || has(self.issuerRef) || has(self.extraDnsNames) || has(self.extraIpAddresses))",
        "certificates are used only if enabled is true; remove the other fields of tls",
    ),
    rule(
        "ControlPlane",
        "spec.tls",
        "!has(self.certificate) || has(self.issuerRef)",
        "certificate configures the request to cert-manager; set issuerRef, or remove certificate",
    ),
];

/// Desired state of the ControlPlane.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "undb.io",
    version = "v1alpha1",
    kind = "ControlPlane",
    plural = "controlplanes",
    shortname = "ucp",
    category = "undb",
    namespaced,
    derive = "PartialEq",
    status = "ControlPlaneStatus"
)]
#[serde(rename_all = "camelCase")]
pub struct ControlPlaneSpec {
    /// Container image of the ControlPlane's own Pods. Default: `databaseImage`, or the operator's default image when
    /// the first Pod started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Container image of the whole database. A new value upgrades the ControlPlane, its StoreClusters and its Routers
    /// in order, and holds the cluster level. The previous value rolls them back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database_image: Option<String>,
    /// Set this to the value of `databaseImage` to finalize the upgrade. The cluster level then rises, and a rollback
    /// is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finalized_image: Option<String>,
    /// The members of the metadata service.
    #[serde(default)]
    pub metadata: MetadataSpec,
    /// Cluster control, which places and repairs shards. One process leads; three or more divide the tables among
    /// them.
    #[serde(default)]
    pub control: ComponentSpec,
    /// The access service, which clients and the operator call.
    #[serde(default)]
    pub access: ComponentSpec,
    /// The planner, which records usage history, proposes Plans and serves the web console from the Service `NAME-planner`. `{}`
    /// deploys it. Default: not deployed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planner: Option<PlannerSpec>,
    /// The link processes, which replicate the tables of TableLinks from and to other sites. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<crate::LinkProcessSpec>,
    /// Lets Pods log in with ServiceAccount tokens for the audience `NAME-access.NAMESPACE.svc`. Default: disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_review: Option<TokenReviewSpec>,
    /// TLS between all processes and for clients.
    #[serde(default)]
    pub tls: TlsSpec,
    /// The token for clients and the token for administrators.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tokens: TokensSpec,
    /// Restricts who may connect. Each field lists NetworkPolicy peers. The database's own Pods, its backup Jobs and
    /// the operator are always allowed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub network_policy: NetworkPolicySpec,
    /// Additions to the Pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,
    /// Retention of the metadata volumes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub persistent_volume_claim_retention_policy: ControlPlaneVolumeRetentionSpec,
    /// Settings of cluster control.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tuning: TuningSpec,
    /// Stops the operator from making changes. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
}

/// The members that keep metadata.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MetadataSpec {
    /// Number of members: 1, 3 or 5. It can change while the database serves.
    #[serde(default = "default_members")]
    pub replicas: u32,
    /// The volume of each member.
    #[serde(default)]
    pub storage: MetadataStorageSpec,
    /// CPU and memory of each member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// Server settings, as `undb run meta --print-config` lists them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: ServerSettings,
    /// Keeps an SQL copy of the declared objects in PostgreSQL, for recovery after all volumes are lost. Default:
    /// none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cold_backup: Option<ColdBackupSpec>,
    /// Encrypts the members' volumes. Cannot be added or removed later. Default: no encryption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionSpec>,
}

/// A PostgreSQL database, or a schema, for this ControlPlane alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ColdBackupSpec {
    /// A Secret in this namespace with a URL, `postgres://USER@HOST:PORT/DATABASE`. The password is in the URL or in
    /// the entry `password`. Changing the URL restarts the members one at a time; changing the password does not.
    pub secret_name: String,
    /// The Secret's entry that holds the URL.
    #[serde(default = "default_url_key")]
    pub key: String,
}

fn default_url_key() -> String {
    "url".into()
}

fn default_members() -> u32 {
    3
}

impl Default for MetadataSpec {
    fn default() -> Self {
        let storage = MetadataStorageSpec::default();
        Self {
            replicas: default_members(),
            storage,
            resources: None,
            settings: ServerSettings::default(),
            cold_backup: None,
            encryption: None,
        }
    }
}

/// The volume of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MetadataStorageSpec {
    /// Volume size. It can grow while the members run, if the StorageClass allows expansion.
    #[serde(default = "default_member_size")]
    pub size: ByteSize,
    /// StorageClass. Default: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
}

fn default_member_size() -> ByteSize {
    ByteSize(1 << 30)
}

impl Default for MetadataStorageSpec {
    fn default() -> Self {
        Self { size: default_member_size(), class: None }
    }
}

/// Some processes that keep nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ComponentSpec {
    /// Number of Pods.
    #[serde(default = "default_component_replicas")]
    pub replicas: u32,
    /// CPU and memory of each Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// Server settings, as `undb run ROLE --print-config` lists them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: ServerSettings,
}

pub(super) fn default_component_replicas() -> u32 {
    2
}

impl Default for ComponentSpec {
    fn default() -> Self {
        Self { replicas: default_component_replicas(), resources: None, settings: ServerSettings::default() }
    }
}

/// The planner's Pod and its policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlannerSpec {
    /// The kinds of step that need no approval. A plan is approved automatically if all its steps are of these kinds.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 3))]
    pub auto_approve: Vec<undb_planner::StepKind>,
    /// The interval between proposals. Default: 3600.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 86400))]
    pub plan_seconds: Option<u32>,
    /// CPU and memory of the Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// Server settings, as `undb run planner --print-config` lists them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: ServerSettings,
}

/// Where the tokens come from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TokensSpec {
    /// A Secret with your own tokens, in `token` and `admin-token`. A change of them starts a rotation. Default: the
    /// operator generates the tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: Option<String>,
}

/// How access finds out whose a token is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TokenReviewSpec {
    /// The ServiceAccount of the access Pods. It must be allowed to create TokenReviews.
    #[schemars(length(min = 1, max = 253))]
    pub service_account_name: String,
}

/// Certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TlsSpec {
    /// Enables TLS. By default the operator issues and renews the certificates. Immutable.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// A cert-manager issuer that signs the certificate. The operator creates the Certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer_ref: Option<IssuerRef>,
    /// Settings of the cert-manager Certificate, for issuers that require them. Needs `issuerRef`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CertificateSpec>,
    /// A Secret with your own certificate, in `tls.crt`, `tls.key` and `ca.crt`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: Option<String>,
    /// Additional DNS names for the certificate, such as that of a load balancer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 64),
        inner(
            length(max = 253),
            regex(pattern = r"^(\*\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$")
        )
    )]
    pub extra_dns_names: Vec<String>,
    /// Additional IP addresses for the certificate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 2, max = 45)))]
    pub extra_ip_addresses: Vec<String>,
}

/// What the operator requests from cert-manager.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CertificateSpec {
    /// The common name, which Vault requires by default. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub common_name: Option<String>,
    /// The lifetime in hours, such as `720h`. Default: that of cert-manager, 90 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 7), regex(pattern = r"^[1-9][0-9]*h$"))]
    pub duration: Option<String>,
    /// The type of the private key. The Python SDK cannot connect with Ed25519. Default: that of cert-manager, RSA2048.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_type: Option<KeyType>,
}

/// The types of key that both cert-manager and the servers support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum KeyType {
    #[serde(rename = "RSA2048")]
    Rsa2048,
    #[serde(rename = "RSA3072")]
    Rsa3072,
    #[serde(rename = "RSA4096")]
    Rsa4096,
    #[serde(rename = "ECDSA256")]
    Ecdsa256,
    #[serde(rename = "ECDSA384")]
    Ecdsa384,
    Ed25519,
}

/// An issuer of cert-manager.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IssuerRef {
    /// The issuer's name.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Issuer, ClusterIssuer, or the kind of an external issuer. Default: Issuer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// The API group of an external issuer. Default: cert-manager.io.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

fn yes() -> bool {
    true
}

impl Default for TlsSpec {
    fn default() -> Self {
        Self {
            enabled: true,
            issuer_ref: None,
            certificate: None,
            secret_name: None,
            extra_dns_names: Vec::new(),
            extra_ip_addresses: Vec::new(),
        }
    }
}

/// What happens to the volumes of members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ControlPlaneVolumeRetentionSpec {
    /// Whether volumes are kept when the ControlPlane is deleted.
    #[serde(default)]
    pub when_deleted: VolumeRetention,
}

/// What cluster control decides by. Unset: the control plane's own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TuningSpec {
    /// Whether replicas are rebalanced automatically across stores, zones and roll groups. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balance_replicas: Option<bool>,
    /// How long a store may be unresponsive before it gets no new replicas. Default: 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disconnected_seconds: Option<u32>,
    /// How long a store may be unresponsive before its replicas are rebuilt elsewhere. Default: 1800.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down_seconds: Option<u32>,
    /// Whether control processes divide the tables among them, instead of standing by for one leader. Default: true
    /// with three or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shares_work: Option<bool>,
}

/// Observed state of the ControlPlane.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ControlPlaneStatus {
    /// The spec generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The image in use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The image tag, once its own roles all run it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The progress of `spec.databaseImage`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeStatus>,
    /// Identity of this cluster. Stores of other clusters are rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// HOST:PORT for clients inside Kubernetes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The Secret with `endpoint`, `token` and `ca.crt` for clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_secret: Option<String>,
    /// Metadata members that are caught up.
    pub ready_members: u32,
    /// The number of metadata members that the Pods are configured for. It follows `spec.metadata.replicas`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata_replicas: Option<u32>,
    /// The number of metadata members after the removal that is in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata_shrinking_to: Option<u32>,
    /// All metadata members.
    pub members: Vec<MemberStatus>,
    /// The size that the smallest claim of a metadata member requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata_volume_size: Option<ByteSize>,
    /// Ready control processes.
    pub control_ready_replicas: u32,
    /// Ready access processes.
    pub access_ready_replicas: u32,
    /// Mode of cluster control: lively (normal), steady (no rebalancing) or frozen (repair only). Unset if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// Lag of the SQL copy, in steps of ten seconds. Unset if there is no copy or the lag is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cold_backup_lag_seconds: Option<u64>,
    /// The recovery report for the last loss of all metadata volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryStatus>,
    /// Ready, Reconciling, Stalled, Degraded; ColdBackupCurrent with an SQL copy; MetadataLost after a loss.
    pub conditions: Vec<Condition>,
}

/// A loss of all metadata, and what a recovery would make of it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RecoveryStatus {
    /// When metadata was last seen lost and the report was made. An older Table is never recreated empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reported_at: Option<Time>,
    /// Set the annotation `undb.io/recover` to this value to approve this report. Unset if there is nothing to
    /// approve.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Risks of recovering now. Approving the report accepts them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub doubts: Vec<String>,
    /// Number of key ranges that no store has.
    pub holes: u32,
    /// Human-readable findings of the dry run.
    pub report: Vec<String>,
}

/// A metadata member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberStatus {
    /// The member's Pod.
    pub name: String,
    /// Its id in the Raft group.
    pub member_id: u64,
    /// Whether it is caught up.
    pub ready: bool,
    /// Whether it is the leader.
    pub leader: bool,
    /// The image that it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
}
