//! The operator's default image pull Secrets.

use serde_json::{Value, json};

/// Adds `secrets` to a user's Pod template, unless the template has its own `imagePullSecrets`.
///
/// They are not part of `restart_hash`, so a change restarts no store.
pub fn default_pull_secrets(template: &mut Option<Value>, secrets: &[String]) {
    if secrets.is_empty() {
        return;
    }
    let named = &mut template.get_or_insert(Value::Null)["spec"]["imagePullSecrets"];
    if named.is_null() {
        *named = secrets.iter().map(|name| json!({"name": name})).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_defaults(mut template: Option<Value>, secrets: &[&str]) -> Option<Value> {
        default_pull_secrets(&mut template, &secrets.iter().map(ToString::to_string).collect::<Vec<_>>());
        template
    }

    #[test]
    fn the_defaults_apply_only_to_a_template_without_pull_secrets() {
        assert_eq!(with_defaults(None, &[]), None);
        let both = json!({"spec": {"imagePullSecrets": [{"name": "a"}, {"name": "b"}]}});
        assert_eq!(with_defaults(None, &["a", "b"]), Some(both.clone()));
        assert_eq!(with_defaults(Some(both.clone()), &["c"]), Some(both));
        assert_eq!(
            with_defaults(Some(json!({"spec": {"priorityClassName": "high"}})), &["c"]),
            Some(json!({"spec": {"priorityClassName": "high", "imagePullSecrets": [{"name": "c"}]}}))
        );
    }
}
