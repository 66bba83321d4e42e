//! What the fake control plane keeps of access.

use crate::declared::{BACKUP_REPORTS, POLICIES, ROUTER_GROUPS, TENANTS, USERS};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use undb_proto::v1::change_access_request::Change;

/// Objects by kind and name.
#[derive(Default)]
pub struct Declared(pub BTreeMap<(String, String), Value>);

impl Declared {
    pub const KINDS: [&'static str; 5] = [TENANTS, POLICIES, USERS, ROUTER_GROUPS, BACKUP_REPORTS];

    pub fn apply(&mut self, json: &str) {
        let mut object: Value = serde_json::from_str(json).unwrap_or_default();
        let kind = match object["kind"].as_str() {
            Some("Tenant") => TENANTS,
            Some("AccessPolicy") => POLICIES,
            Some("RouterGroup") => ROUTER_GROUPS,
            Some("BackupReport") => BACKUP_REPORTS,
            _ => return,
        };
        object["status"] = json!({"ready": true});
        if kind == BACKUP_REPORTS {
            let spec = object["spec"].clone();
            let fresh_for_ms = spec["freshForSeconds"].as_u64().expect("a duration") * 1000;
            let until_ms = spec["succeededAtMs"].as_u64().unwrap_or(0) + fresh_for_ms;
            object["status"] = json!({"succeededAtMs": spec["succeededAtMs"], "freshUntilMs": until_ms, "reason": spec["error"]});
        }
        let name = object["metadata"]["name"].as_str().expect("a name").to_owned();
        self.0.insert((kind.into(), name), object);
    }

    /// No name: all.
    pub fn get(&self, kind: &str, name: &str) -> Vec<String> {
        let found = self.0.iter().filter(|((k, n), _)| k == kind && (name.is_empty() || n == name));
        found.map(|(_, object)| object.to_string()).collect()
    }

    pub fn change(&mut self, change: Change) {
        match change {
            Change::PutUser(user) => {
                self.0.entry((USERS.into(), user.name)).or_insert(json!({"status": {"tokens": []}}));
            }
            Change::AddToken(add) => {
                self.tokens(&add.user).push(json!({"id": undb_access::token_id(&add.hash)}))
            }
            Change::RevokeToken(revoke) => {
                self.tokens(&revoke.user).retain(|token| token["id"] != revoke.token_id)
            }
            Change::RotateKey(_) => {}
        }
    }

    pub fn tokens(&mut self, user: &str) -> &mut Vec<Value> {
        let user = self.0.get_mut(&(USERS.to_owned(), user.to_owned())).expect("a user that was made");
        user["status"]["tokens"].as_array_mut().expect("a list")
    }
}
