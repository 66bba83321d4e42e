//! Tenant and AccessPolicy: kept equal in the control plane, and withdrawn there before they go here.
//!
//! ```text
//! here: finalizer -> its tenant is there -> apply -> the Secret of its application
//! gone: withdraw the policy -> delete the user of its Secret -> finalizer off -> Kubernetes collects the Secret
//! ```
//! An object here wins over one of its name that `undb apply` made, also when it goes: in doubt, nobody has rights.
//!
//! Where to look: a pass -> `reconcile`; what differs between the kinds -> `kinds`; tokens -> `secret`; what went
//! without its finalizer -> `sweep`.

mod kinds;
mod reconcile;
mod secret;
mod sweep;
#[cfg(test)]
mod tests;

pub use reconcile::Declarations;
pub(crate) use secret::whereabouts;
pub use sweep::{Swept, sweep};

/// The controller of this kind.
pub type Tenants = Declarations<undb_crd::Tenant>;
/// The controller of this kind.
pub type AccessPolicies = Declarations<undb_crd::AccessPolicy>;
