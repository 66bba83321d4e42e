//! ControlPlane: metadata, cluster control and access, and what they need before they run.
//!
//! ```text
//! identity -> certificates -> metadata -> control -> access     each is made at once,
//!                             `-- changed, each waits for the one before to be done
//! ```
//! The image is resolved once and kept in the status: an upgrade of the operator changes nothing. The
//! members of metadata are restarted one by one by eviction, the leader last, and never while a store is
//! down on purpose. No finalizer: what must outlive the object has no owner.
//!
//! Cluster control is a StatefulSet as well, though it keeps nothing: its members are dialled one by one,
//! by a name that stands in the certificate, and Pods of a Deployment have none.
//!
//! Where to look: what is wanted -> `desired`; the objects -> `build`; what there is -> `observe`; which member
//! next -> `roll`; one that lost its disk -> `replace`; doing so -> `act`; the order -> `reconcile`; conditions -> `status`;
//! the cold backup -> `cold`; all disks lost -> `recover`, and its words -> `loss`;
//! volumes -> `claims`; dry runs of Pods -> `admit`; the planner and the link processes -> `optional`;
//! the number of members -> `resize`; `spec.databaseImage` -> `upgrade` and `followers`; a lost status -> `recorded`;
//! the cluster's health -> `verdict` and `warnings`.

mod act;
mod admit;
mod ask;
mod build;
mod claims;
mod classes;
mod cold;
mod desired;
mod followers;
mod loss;
mod observe;
mod optional;
mod reconcile;
mod recorded;
mod recover;
mod replace;
mod resize;
mod roll;
mod status;
#[cfg(test)]
mod tests;
pub(crate) mod upgrade;
mod verdict;
mod warnings;

pub use desired::{Desired, resolve};
pub use loss::APPROVAL;
pub(crate) use resize::member_count;

/// The controller of this kind.
pub struct ControlPlanes;
