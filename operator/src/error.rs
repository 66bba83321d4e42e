//! What can go wrong, by what a reconcile does about it.

use crate::store_cluster::claims::EXPANSION_MINUTES_MAX;
use undb_sdk::Error as SdkError;

/// The result of everything here.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a step did not happen. Each is tried again; none is a reason to take a step without its guard.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The API server did not do it.
    #[error("kubernetes: {}", describe(.0))]
    Kube(Box<kube::Error>),
    /// An object has a name that the operator needs, but the operator did not create it for this resource.
    #[error(
        "{kind} {name} already exists and does not belong to this resource, so the operator leaves it \
         alone; delete it, or use another name for this resource. If it does belong here, give it the \
         labels {labels}"
    )]
    NotOurs {
        kind: String,
        name: String,
        /// The labels that identify the object as ours, as arguments of `kubectl label`.
        labels: String,
    },
    /// A Store has the name and the labels of one of ours, but another owner.
    #[error(
        "Store {name} belongs to {owner}, so the operator leaves it alone. To hand it over to this \
         StoreCluster, remove its metadata.ownerReferences"
    )]
    OwnedByAnother { name: String, owner: String },
    /// The API server refused to create or change an object: a quota, Pod Security, a policy or validation.
    #[error("Kubernetes refused {kind} {name}: {cause}")]
    Refused {
        kind: String,
        name: String,
        /// The message of the API server.
        cause: String,
    },
    /// The expansion of a metadata member's claim does not complete.
    #[error(
        "PersistentVolumeClaim {0} has not been expanded within {EXPANSION_MINUTES_MAX} minutes; see \
         `kubectl describe pvc {0}`. Some drivers expand only volumes that are not in use. Restart the members \
         with the annotation undb.io/restartedAt; if that does not help, drain the member's node until the \
         volume has grown"
    )]
    ExpansionOverdue(String),
    /// The control plane cannot be reached: what it knows is unknown.
    #[error("control plane {namespace}/{control_plane} cannot be reached: {cause}")]
    ControlPlaneUnreachable {
        namespace: String,
        control_plane: String,
        /// What was tried and what came back.
        cause: String,
    },
    /// The control plane answered with an error.
    #[error("control plane: {0}")]
    Control(SdkError),
    /// Something that an object names is not there (yet).
    #[error("{what} {name} was not found; {remedy}")]
    Missing {
        /// Its kind.
        what: &'static str,
        name: String,
        remedy: String,
    },
    /// An object is written in a way that cannot work; only its writer can mend it.
    #[error("{field}: {problem}")]
    InvalidSpec {
        /// The path, `spec.x.y`.
        field: String,
        /// What is wrong and what to write instead.
        problem: String,
    },
    /// A Table had a table, which the control plane no longer has.
    #[error(
        "table {0} was deleted outside Kubernetes, or lost with the metadata. It is not recreated \
         automatically, because an empty table would hide data that stores may still have. Undelete or \
         restore it; to start with an empty table, delete this Table and create it again"
    )]
    TableLost(String),
    /// A Table may not manage the table of its name.
    #[error("{message}")]
    TableRefused {
        /// The reason of its conditions.
        reason: &'static str,
        message: String,
    },
    /// Certificates and keys.
    #[error("certificate {name}: {problem}")]
    Certificate {
        /// Which.
        name: String,
        /// What is wrong.
        problem: String,
    },
    /// The certificate that the user or cert-manager provides cannot be used.
    #[error("the certificate in Secret {secret} cannot be used: {problem}; issue it again")]
    CertificateUnusable { secret: String, problem: String },
    /// The tokens that the user provides cannot be used.
    #[error("the tokens in Secret {secret} cannot be used: {problem}")]
    TokensUnusable { secret: String, problem: String },
    /// A volume claim will not be bound until an administrator acts.
    #[error("PersistentVolumeClaim {name} {problem}")]
    ClaimUnusable { name: String, problem: String },
    /// The claim of a metadata member is being deleted, and only the member's Pod keeps its volume.
    #[error(
        "PersistentVolumeClaim {name} is being deleted, and its volume is lost as soon as Pod {pod} stops, so \
         the operator does not restart this member. If the other members are ready, delete the Pod, and the \
         member rejoins with an empty volume. Otherwise, first set persistentVolumeReclaimPolicy: Retain on \
         its PersistentVolume"
    )]
    ClaimDeleting { name: String, pod: String },
    /// The process itself cannot go on: a port, a file, its environment.
    #[error("{0}")]
    Fatal(String),
}

/// The library displays an answer of the API server together with a debug dump of it.
fn describe(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) if !status.message.is_empty() => status.message.clone(),
        kube::Error::Api(status) => format!("{} {}", status.code, status.reason),
        other => other.to_string(),
    }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        Self::Kube(Box::new(error))
    }
}

impl From<SdkError> for Error {
    fn from(error: SdkError) -> Self {
        Self::Control(error)
    }
}

impl Error {
    /// A field that only the object's writer can mend.
    pub fn invalid(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self::InvalidSpec { field: field.into(), problem: problem.into() }
    }

    /// Classifies the failure of a request that creates or changes the object `name` of kind `K`.
    pub fn of_write<K: kube::Resource<DynamicType = ()>>(name: &str, error: kube::Error) -> Self {
        match &error {
            // 400 is the default code of a denial by an admission webhook.
            kube::Error::Api(status) if matches!(status.code, 400 | 403 | 422) => {
                Self::Refused { kind: K::kind(&()).into_owned(), name: name.into(), cause: describe(&error) }
            }
            _ => error.into(),
        }
    }

    /// The HTTP code of an answer of the API server.
    pub fn code(&self) -> Option<u16> {
        match self {
            Self::Kube(error) => match error.as_ref() {
                kube::Error::Api(status) => Some(status.code),
                _ => None,
            },
            _ => None,
        }
    }

    /// The object is not there.
    pub fn is_not_found(&self) -> bool {
        self.code() == Some(404)
    }

    /// It is another one, or of another version, than the one that was looked at: look again.
    pub fn is_conflict(&self) -> bool {
        self.code() == Some(409)
    }

    /// A PodDisruptionBudget or the webhook says not now.
    pub fn is_too_many_requests(&self) -> bool {
        self.code() == Some(429)
    }

    /// The control plane gave no answer, as opposed to a bad one.
    pub fn is_unreachable(&self) -> bool {
        match self {
            Self::ControlPlaneUnreachable { .. } => true,
            Self::Control(error) => matches!(
                error,
                SdkError::Unreachable { .. }
                    | SdkError::DeadlineExceeded { .. }
                    | SdkError::Unavailable { .. }
            ),
            _ => false,
        }
    }

    /// It comes back until somebody changes the object.
    pub fn needs_a_person(&self) -> bool {
        match self {
            Self::OwnedByAnother { .. } | Self::TableRefused { .. } => true,
            Self::InvalidSpec { .. } | Self::TableLost(_) | Self::NotOurs { .. } | Self::Refused { .. } => {
                true
            }
            Self::ExpansionOverdue(_) => true,
            Self::CertificateUnusable { .. } | Self::ClaimUnusable { .. } => true,
            Self::ClaimDeleting { .. } => true,
            Self::TokensUnusable { .. } => true,
            Self::Control(error) => matches!(
                error,
                SdkError::Rejected { .. } | SdkError::InvalidArgument { .. } | SdkError::TooLarge { .. }
            ),
            _ => false,
        }
    }

    /// The reason for a condition.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Kube(_) if self.is_conflict() => "Conflict",
            Self::Kube(_) => "KubernetesError",
            Self::NotOurs { .. } | Self::OwnedByAnother { .. } => "NameInUse",
            Self::Refused { .. } => "AdmissionRefused",
            Self::ControlPlaneUnreachable { .. } => "ControlPlaneUnreachable",
            Self::Control(_) if self.is_unreachable() => "ControlPlaneUnreachable",
            Self::Control(_) => "ControlPlaneRefused",
            Self::ExpansionOverdue(_) => "VolumeExpansionFailed",
            Self::Missing { .. } => "DependencyNotFound",
            Self::InvalidSpec { .. } => "InvalidSpec",
            Self::TableLost(_) => "TableLost",
            Self::TableRefused { reason, .. } => reason,
            Self::TokensUnusable { .. } => "TokensUnusable",
            Self::Certificate { .. } => "CertificateError",
            Self::CertificateUnusable { .. } => "CertificateUnusable",
            Self::ClaimUnusable { .. } => "ClaimUnusable",
            Self::ClaimDeleting { .. } => "ClaimDeleting",
            Self::Fatal(_) => "Fatal",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;
    use kube::core::Status;

    fn answer(code: u16) -> Error {
        let status = Status::failure("exceeded quota: q", "Forbidden").with_code(code);
        Error::of_write::<Pod>("web-0", kube::Error::Api(status.boxed()))
    }

    #[test]
    fn a_refused_write_stalls_with_the_object_and_the_cause() {
        for code in [400, 403, 422] {
            assert!(answer(code).needs_a_person());
            assert_eq!(answer(code).to_string(), "Kubernetes refused Pod web-0: exceeded quota: q");
        }
        assert!(answer(409).is_conflict() && !answer(500).needs_a_person());
        assert_eq!(answer(500).to_string(), "kubernetes: exceeded quota: q");
    }
}
