//! Tenants, policies, users and the signing key, as people and the operator ask for them. The rules are in `undb_meta`.

use super::kind::Kind;
use super::shared::Control;
use super::table_spec::parse_stored;
use serde_json::{Value, json};
use std::time::Duration;
use undb_meta::{NameMap, State, TenantUsage};
use undb_proto::v1::{self, ErrorCode, change_access_request, change_rights::Change, meta_command::Op};
use undb_proto::wire_error;
use undb_spec::{API_VERSION, AccessPolicy, AccessRole, Manifest, Object, Tenant};

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Never returns: makes a key where there is none, and forgets what has expired.
pub(super) async fn keep(control: Control) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        if control.0.lease.held().is_some()
            && let Err(error) = control.tend_trust().await
        {
            tracing::debug!(error = error.message, "trust record not tended");
        }
    }
}

impl Control {
    pub(super) async fn apply_tenant(
        &self,
        object: &Tenant,
        dry_run: bool,
    ) -> Result<&'static str, v1::Error> {
        let state = self.0.meta.state();
        let is_new = !state.tenants().contains_key(object.name());
        let change = Change::PutTenant(v1::TenantRecord {
            name: object.name().into(),
            spec_json: Object::Tenant(declared(object)).to_json(),
            revision: 0,
            tables: object.spec.tables.clone(),
        });
        self.check_default_quota(&state, change.clone())?;
        let changed = self.change_rights(change, dry_run).await?;
        if !dry_run {
            // So that the first user can log in at once.
            self.tend_trust().await?;
        }
        Ok(word(changed.then_some(is_new)))
    }

    /// A default quota reaches existing tables, so it must pass the same safety check as a table's own quota.
    fn check_default_quota(&self, state: &State, change: Change) -> Result<(), v1::Error> {
        let rights = Some(state.rights_after(v1::ChangeRights { change: Some(change) })?);
        let mut after = state.clone();
        after.absorb(state.revision(), v1::MetaChange { rights, ..Default::default() });
        let changed = after.default_quotas_changed_since(state).into_iter().filter_map(|id| state.table(id));
        for table in changed.filter(|table| table.state() != v1::TableState::TableDeleted) {
            let quota_bytes = after.quota_of(table).and_then(|quota| quota.bytes).map(|size| size.0);
            self.check_table_change(table, table.replication, quota_bytes)?;
        }
        Ok(())
    }

    /// Refuses something that restricts users, in a cluster that gives a client without a token all rights.
    pub(super) fn require_tokens(&self, what: &str) -> Result<(), v1::Error> {
        if self.0.asks_for_token {
            return Ok(());
        }
        let message = format!(
            "{what} would not be enforced, because this cluster has no tokens and gives every client all rights; set \
             token_file and admin_token_file in its roles, or start `undb dev` with --token-file"
        );
        Err(wire_error(ErrorCode::InvalidArgument, message))
    }

    pub(super) async fn apply_policy(
        &self,
        object: &AccessPolicy,
        dry_run: bool,
    ) -> Result<&'static str, v1::Error> {
        self.require_tokens("an AccessPolicy")?;
        let (state, wanted) = (self.0.meta.state(), Object::AccessPolicy(declared(object)));
        let known = state.policies().get(object.name());
        if let Some(known) = known {
            undb_spec::changes(&parse_stored(&known.spec_json)?, &wanted).map_err(|refused| {
                let lines: Vec<String> = refused.iter().map(ToString::to_string).collect();
                wire_error(ErrorCode::InvalidArgument, lines.join("\n"))
            })?;
        }
        let rule = |rule: &undb_spec::AccessRule| v1::PolicyRule {
            tables: rule.tables.clone(),
            prefixes: rule.prefixes.iter().flatten().map(|prefix| prefix.clone().into()).collect(),
            role: i32::from(match rule.role {
                AccessRole::Read => v1::AccessRole::Read,
                AccessRole::Write => v1::AccessRole::Write,
                AccessRole::Admin => v1::AccessRole::Admin,
            }),
        };
        let change = Change::PutPolicy(v1::PolicyRecord {
            name: object.name().into(),
            spec_json: wanted.to_json(),
            revision: 0,
            tenant: object.spec.tenant.clone(),
            subjects: object.spec.subjects.iter().filter_map(undb_spec::Subject::written).collect(),
            rules: object.spec.rules.iter().map(rule).collect(),
        });
        Ok(word(self.change_rights(change, dry_run).await?.then_some(known.is_none())))
    }

    pub(super) async fn delete_of_access(&self, kind: Kind, name: String) -> Result<String, v1::Error> {
        let (what, change) = match kind {
            Kind::Tenants => ("tenant", Change::DeleteTenant(name.clone())),
            Kind::AccessPolicies => ("accesspolicy", Change::DeletePolicy(name.clone())),
            _ => ("user", Change::DeleteUser(name.clone())),
        };
        match self.change_rights(change, false).await? {
            true => Ok(format!("{what} {name} deleted")),
            false => Err(missing(what, &name)),
        }
    }

    /// True when something has changed.
    pub(super) async fn change_users(&self, request: v1::ChangeAccessRequest) -> Result<bool, v1::Error> {
        use change_access_request::Change as Asked;
        let unknown = || {
            wire_error(ErrorCode::NotSupported, "the request contains no change that this version supports")
        };
        let change = match request.change.ok_or_else(unknown)? {
            Asked::PutUser(op) => self.require_tokens("a user's login").map(|()| Change::PutUser(op))?,
            Asked::AddToken(op) => self.require_tokens("a user's token").map(|()| Change::AddToken(op))?,
            Asked::RevokeToken(op) => Change::RevokeToken(op),
            Asked::RotateKey(op) => Change::AddKey(v1::AddKey { replaces: op.at_once, ..new_key() }),
        };
        self.change_rights(change, false).await
    }

    async fn tend_trust(&self) -> Result<(), v1::Error> {
        let state = self.0.meta.state();
        if state.lacks_key() {
            self.change_rights(Change::AddKey(v1::AddKey { if_none: true, ..new_key() }), false).await?;
            tracing::info!("signing key made");
        }
        if state.has_expired_trust(self.now().wall_ms) {
            let epoch = self.owned().map_err(|(error, _)| error)?;
            let op = v1::ChangeRights { change: Some(Change::Forget(v1::Empty {})) };
            self.0.meta.propose(epoch, Op::ChangeRights(op)).await?;
        }
        Ok(())
    }

    /// True when it changes something. What does not costs metadata nothing: the operator repeats itself.
    async fn change_rights(&self, change: Change, dry_run: bool) -> Result<bool, v1::Error> {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        let op = v1::ChangeRights { change: Some(change) };
        let changes = self.0.meta.state().rights_after(op.clone())? != v1::Rights::default();
        if changes && !dry_run {
            self.0.meta.propose(epoch, Op::ChangeRights(op)).await?;
        }
        Ok(changes)
    }
}

fn new_key() -> v1::AddKey {
    let seed = rand::random::<[u8; 32]>().to_vec().into();
    let key = v1::SigningKey { key_id: rand::random_range(1..=u64::MAX), seed, ..Default::default() };
    v1::AddKey { key: Some(key), ..Default::default() }
}

/// So that what `undb get -o yaml` printed is applied as unchanged.
fn declared<S: Clone>(object: &Manifest<S>) -> Manifest<S> {
    Manifest { status: None, ..object.clone() }
}

/// `is_new`: none where nothing changes.
fn word(is_new: Option<bool>) -> &'static str {
    is_new.map_or("unchanged", |is_new| if is_new { "created" } else { "configured" })
}

fn missing(what: &str, name: &str) -> v1::Error {
    wire_error(ErrorCode::NotFound, format!("there is no {what} {name}"))
}

/// All, or the one of a name.
fn listed<R: Clone>(
    all: &NameMap<R>,
    what: &str,
    name: &str,
    show: impl Fn(&R) -> Value,
) -> Result<Vec<Value>, v1::Error> {
    match name {
        "" => Ok(all.values().map(show).collect()),
        name => all.get(name).map(|one| vec![show(one)]).ok_or_else(|| missing(what, name)),
    }
}

fn applied(spec_json: &str, reason: &str) -> Value {
    let mut object: Value = serde_json::from_str(spec_json).unwrap_or_else(|_| json!({}));
    object["status"] = json!({"ready": true, "reason": reason});
    object
}

pub(super) fn tenants(state: &State, name: &str) -> Result<Vec<Value>, v1::Error> {
    if !name.is_empty() {
        let usage = state.tenant_usage(name);
        return listed(state.tenants(), "tenant", name, |tenant| with_usage(tenant, usage.as_ref()));
    }
    let usages = state.tenant_usages();
    listed(state.tenants(), "tenant", name, |tenant| with_usage(tenant, usages.get(&tenant.name)))
}

/// The status has `used` only while the tenant's limits are in force, which the operator relies on.
fn with_usage(tenant: &v1::TenantRecord, usage: Option<&TenantUsage>) -> Value {
    let mut object = applied(&tenant.spec_json, "");
    if let Some(usage) = usage {
        object["status"]["used"] = json!(usage.used);
        if let Some((reason, message)) = usage.warnings().first() {
            object["status"]["reason"] = format!("{reason}: {message}").into();
        }
    }
    object
}

pub(super) fn policies(state: &State, name: &str) -> Result<Vec<Value>, v1::Error> {
    listed(state.policies(), "accesspolicy", name, |policy| {
        let is_absent = |subject: &&String| !subject.contains(':') && !state.users().contains_key(subject);
        let reason =
            policy.subjects.iter().find(is_absent).map(|user| format!("NoUser: there is no user {user} yet"));
        let reason = unnamed_keys(&policy.spec_json).or_else(|| beyond_tenant(state, policy)).or(reason);
        applied(&policy.spec_json, &reason.unwrap_or_default())
    })
}

/// Such a rule was applied before there was `allKeys`, perhaps with `prefixes` that were dropped on the way.
fn unnamed_keys(spec_json: &str) -> Option<String> {
    let Ok(Object::AccessPolicy(policy)) = parse_stored(spec_json) else { return None };
    let at = policy.spec.rules.iter().position(|rule| !rule.names_its_keys())?;
    Some(format!(
        "KeysNotNamed: spec.rules[{at}] grants access to every key; list prefixes, or set allKeys: true"
    ))
}

/// Names the first table of a policy that opens nothing: most likely it is misspelt.
fn beyond_tenant(state: &State, policy: &v1::PolicyRecord) -> Option<String> {
    let own = &state.tenants().get(&policy.tenant)?.tables;
    let covers = |wide: &str, narrow: &str| undb_spec::matches_table(wide, narrow.trim_end_matches('*'));
    let is_beyond = |table: &&String| !own.iter().any(|own| covers(own, table) || covers(table, own));
    let table = policy.rules.iter().flat_map(|rule| &rule.tables).find(is_beyond)?;
    Some(format!(
        "NotOfTenant: {table} is not a table of tenant {}, so the rule grants no access to it",
        policy.tenant
    ))
}

pub(super) fn users(state: &State, name: &str) -> Result<Vec<Value>, v1::Error> {
    let token = |token: &v1::TokenRecord| {
        json!({
            "id": undb_access::token_id(&token.hash), "note": token.note, "createdAtMs": token.created_at_ms,
            "expiresAtMs": token.expires_at_ms, "expired": (1..=state.access_time_ms()).contains(&token.expires_at_ms),
        })
    };
    listed(state.users(), "user", name, |user| {
        let tokens: Vec<Value> = user.tokens.iter().map(token).collect();
        let ready = tokens.iter().any(|token| token["expired"] == false);
        let reason = if ready { "" } else { "NoToken: create one with `undb access token`" };
        json!({
            "apiVersion": API_VERSION, "kind": "User", "metadata": {"name": user.name},
            "spec": {"tenant": user.tenant, "service": user.is_service},
            "status": {"ready": ready, "reason": reason, "tokens": tokens},
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_from_before_all_keys_says_that_it_opens_every_key() {
        let stored = |rule: Value| {
            let spec = json!({"tenant": "shop", "subjects": [{"user": "ann"}], "rules": [rule]});
            json!({"apiVersion": API_VERSION, "kind": "AccessPolicy", "metadata": {"name": "p"}, "spec": spec}).to_string()
        };
        assert!(unnamed_keys(&stored(json!({"tables": ["*"], "role": "write"}))).is_some());
        assert_eq!(unnamed_keys(&stored(json!({"tables": ["*"], "role": "write", "allKeys": true}))), None);
    }
}
