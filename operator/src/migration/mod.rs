//! TableMigration: it edits its Table, gives the control plane its pace, and reports how far the move is.
//!
//! ```text
//! would the control plane take it? --> the Table is edited and marked --> the Table's pass hands it over (`table::place`)
//!   --> the mark goes; pace in, progress out --> Done
//!            '-- cancel: the Table is put back, and its pass tells the control plane --> Returning --> Cancelled
//! ```
//! One that has ended does nothing any more, whatever becomes of the Table. No finalizer: where it is deleted the move
//! goes on, because the Table says so.
//!
//! Never: tells the control plane where a table belongs.
//!
//! Where to look: what is next -> `plan`; reading and writing -> `reconcile`; words -> `status`.

mod plan;
mod reconcile;
mod status;
#[cfg(test)]
mod tests;

pub(crate) use reconcile::hand_over;

/// The controller of this kind.
pub struct Migrations;
