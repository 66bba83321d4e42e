//! Refuses a resource with a wrong server setting when it is applied. Pure.
//!
//! The controllers make the same check, so a resource that passes while the webhook is away restarts no Pod either.

use crate::config::settings::check;
use crate::error::Result;
use crate::workload::Role;
use serde_json::Value;

/// Checks the spec of a ControlPlane, a StoreCluster or a Router.
pub(super) fn check_spec(spec: &Value) -> Result<()> {
    for (role, settings) in [
        (Role::Store, &spec["settings"]),
        (Role::Meta, &spec["metadata"]["settings"]),
        (Role::Control, &spec["control"]["settings"]),
        (Role::Access, &spec["access"]["settings"]),
        (Role::Planner, &spec["planner"]["settings"]),
        (Role::Link, &spec["link"]["settings"]),
        (Role::Routing, &spec["routing"]["settings"]),
        (Role::Proxy, &spec["proxy"]["settings"]),
        (Role::Graph, &spec["graph"]["settings"]),
    ] {
        check(role, &undb_spec::ServerSettings(settings.as_object().cloned().unwrap_or_default()))?;
    }
    Ok(())
}
