//! Settings that an update must not drop unnoticed.
//!
//! An update replaces the whole spec, so a field that a manifest omits returns to its default. For the fields below, that lifts a
//! limit, ends change streams, or moves, splits or discards data.

use crate::change::UNSET;
use crate::{Change, Object, Parsed, differences};
use serde_json::{Value, json};

/// The protected fields of all kinds, directly below `spec`.
const PROTECTED: [&str; 14] = [
    "bytesPerSecond",
    "changes",
    "concurrency",
    "defaultQuota",
    "graceSeconds",
    "limits",
    "maxClockSkewSeconds",
    "quota",
    "replication",
    "splitPolicy",
    "storeCluster",
    "tenants",
    "ttlSeconds",
    "window",
];

impl Change {
    fn is_protected(&self) -> bool {
        let field = self.path.strip_prefix("spec.").and_then(|below| below.split('.').next());
        field.is_some_and(|field| PROTECTED.contains(&field))
    }

    /// Returns true if it removes a TTL, a quota, a limit or another protected setting.
    pub fn is_removal(&self) -> bool {
        self.is_protected() && (self.to == UNSET || (self.path == "spec.ttlSeconds" && self.to == "0"))
    }

    /// Returns the field below `spec`, and the value with which a manifest or an assignment asks for this change.
    pub fn explicit_form(&self) -> (&str, &str) {
        match (self.path.trim_start_matches("spec."), self.to.as_str()) {
            ("changes.retentionSeconds", UNSET) => ("changes", "null"),
            ("tenants", UNSET) => ("tenants", "[]"),
            (field, UNSET) => (field, "null"),
            other => other,
        }
    }
}

impl Parsed {
    /// Returns the protected settings of `current` that would change only because this manifest omits them.
    pub fn omissions(&self, current: &Object) -> Vec<Change> {
        let stored = json!(current);
        let mut changes = differences(current, &self.object);
        changes.retain(|change| {
            change.is_protected() && states(&stored, &change.path) && !states(&self.outline, &change.path)
        });
        changes
    }
}

/// Returns true if the document has a value for the field, or a scalar in place of a section that would contain it.
fn states(document: &Value, path: &str) -> bool {
    !path.split('.').fold(document, |node, name| if node.is_object() { &node[name] } else { node }).is_null()
}
