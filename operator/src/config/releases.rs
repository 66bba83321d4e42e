//! Finds the settings that the image of a database is too old to know. Pure.
//!
//! An image's name says nothing about its version, so the version is known only for the image that cluster control
//! runs. From level 5 on, a process also reports an unknown setting itself, as a warning of the health verdict.

use super::settings::{field_of, flatten, in_spec};
use crate::workload::Role;
use serde_json::Value;
use undb_crd::ControlPlane;

/// The settings of the release with each level, from level 1 on. A line is `ROLE NAME: TYPE` or `ROLE NAME = VALUE`.
const RELEASES: [&str; 4] = [
    include_str!("../../../compat/45de420/settings.txt"),
    include_str!("../../../compat/4008654c/settings.txt"),
    include_str!("../../../compat/b40cdce1/settings.txt"),
    include_str!("../../../compat/868feb2e/settings.txt"),
];

/// Returns the fields of a spec with settings that a build of this level ignores. The first release reports level 0.
pub fn unknown_at(level: u32, spec: &Value) -> Vec<String> {
    let Some(known) = RELEASES.get(level.saturating_sub(1) as usize) else { return Vec::new() };
    let is_known = |role: Role, name: &str| {
        known.lines().any(|line| line.split([' ', ':']).take(2).eq([role.argument(), name]))
    };
    let mut fields = Vec::new();
    let has_cap = !spec["engine"]["spaceAmplificationMax"].is_null();
    if has_cap && !is_known(Role::Store, "engine.space_amplification_max") {
        fields.push("spec.engine.spaceAmplificationMax".to_owned());
    }
    for (role, settings) in in_spec(spec) {
        for name in flatten(&settings.0).into_keys() {
            if !is_known(role, &name) {
                fields.push(format!("{}.{name}", field_of(role)));
            }
        }
    }
    fields
}

/// Whether the Pods of a resource are meant to run the image that cluster control runs now.
pub fn has_image_of(resource: &Value, control_plane: &ControlPlane) -> bool {
    let Some(status) = &control_plane.status else { return false };
    let wanted = (resource["spec"]["image"].as_str())
        .or(resource["spec"]["databaseImage"].as_str())
        .or(control_plane.spec.database_image.as_deref())
        .or(resource["status"]["image"].as_str());
    !status.upgrade.as_ref().is_some_and(crate::control_plane::upgrade::is_rolling)
        && wanted.is_none_or(|wanted| status.image.as_deref() == Some(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_setting_is_known_from_the_release_that_added_it() {
        let spec = json!({
            "settings": {"raft": {"reads": "lease"}, "limits": {"copies_at_once": 8}},
            "link": {"settings": {"catch_up_bytes": 1}},
            "proxy": {"settings": {"client_token_may_purge": true}},
        });
        assert_eq!([0, 2, 3, 4, 5].map(|level| unknown_at(level, &spec).len()), [3, 2, 2, 1, 0]);
        assert_eq!(unknown_at(4, &spec), ["spec.proxy.settings.client_token_may_purge"]);
    }

    #[test]
    fn the_space_amplification_cap_is_too_new_for_earlier_releases() {
        let spec = json!({"engine": {"spaceAmplificationMax": 2}});
        assert_eq!([0, 4, 5].map(|level| unknown_at(level, &spec).len()), [1, 1, 0]);
        assert_eq!(unknown_at(4, &spec), ["spec.engine.spaceAmplificationMax"]);
        assert!(unknown_at(0, &json!({"engine": {"type": "separated"}})).is_empty());
    }
}
