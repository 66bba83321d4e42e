//! Table: the same object as `undb apply` takes, kept equal in the control plane.
//!
//! ```text
//! here: finalizer -> apply -> status from the control plane
//! gone: delete there (Retain: it can be brought back for seven days; Delete: at once) -> finalizer off
//! ```
//!
//! Where to look: what a pass does -> `reconcile`; where it belongs -> `place`; passes that are left out -> `quiet`;
//! words -> `status`; Tables in other namespaces -> `team`; which Table manages a table -> `owner`; which operator
//! manages a Table -> `scope`.

mod owner;
pub mod place;
mod quiet;
mod reconcile;
pub mod scope;
mod status;
pub mod team;
#[cfg(test)]
mod tests;

pub use quiet::Quiet;

/// Keeps a Table until the control plane has been told that it goes.
pub const FINALIZER: &str = "undb.io/table";

/// The controller of this kind.
pub struct Tables;
