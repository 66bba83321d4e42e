//! Refuses a resource with a wrong server setting when it is applied.
//!
//! The controllers check names and values too, so a wrong setting that passes while the webhook is away restarts no Pod.
//! A process whose image does not know a setting reports that itself, as a warning of the health verdict.

use crate::config::settings::{check, in_spec};
use crate::error::Result;
use serde_json::Value;

/// Checks the admission request for a ControlPlane, a StoreCluster or a Router.
pub(super) fn review(request: &Value) -> Result<()> {
    in_spec(&request["object"]["spec"]).iter().try_for_each(|(role, settings)| check(*role, settings))
}
