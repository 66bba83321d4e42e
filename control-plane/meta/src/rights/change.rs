//! The commands that change tenants, users and policies. Each may be repeated.
//!
//! Invariant: whatever could make a ticket other than it is withdraws it, in the same command.

use crate::apply::Done;
use crate::{Feature, Reject, State};
use undb_access::token_id;
use undb_proto::v1::{self, ErrorCode, change_rights::Change};

const TOKENS_MAX: usize = 16;
const HASH_BYTES: usize = 32;
const NOTE_BYTES_MAX: usize = 200;

type Changed = Result<v1::Rights, Reject>;

impl State {
    pub(crate) fn change_rights(&mut self, op: v1::ChangeRights) -> Done {
        let change = self.rights_after(op)?;
        self.rights.absorb(change.clone());
        let rights = (change != v1::Rights::default()).then_some(change);
        Ok((v1::MetaResult::default(), v1::MetaChange { rights, ..Default::default() }))
    }

    /// What the command would change; empty: nothing.
    pub fn rights_after(&self, op: v1::ChangeRights) -> Result<v1::Rights, Reject> {
        self.require(Feature::Access, "a tenant, a user or a policy")?;
        match op
            .change
            .ok_or_else(|| Reject::invalid("the request contains no change that this version supports"))?
        {
            Change::PutTenant(tenant) => Ok(self.put_tenant(tenant)),
            Change::DeleteTenant(name) => self.delete_tenant(name),
            Change::PutPolicy(policy) => self.put_policy(policy),
            Change::DeletePolicy(name) => Ok(self.delete_policy(name)),
            Change::PutUser(op) => self.put_user(op),
            Change::DeleteUser(name) => Ok(self.delete_user(name)),
            Change::AddToken(op) => self.add_token(op),
            Change::RevokeToken(op) => self.revoke_token(&op),
            Change::AddKey(op) => Ok(v1::Rights { signing: self.add_key(op)?, ..Default::default() }),
            Change::Forget(_) => Ok(v1::Rights { signing: self.forget(self.now_ms), ..Default::default() }),
        }
    }

    fn put_tenant(&self, tenant: v1::TenantRecord) -> v1::Rights {
        let old = self.tenants().get(&tenant.name);
        if old.is_some_and(|old| old.spec_json == tenant.spec_json && old.tables == tenant.tables) {
            return v1::Rights::default();
        }
        let differs = old.is_some_and(|old| old.tables != tenant.tables);
        let signing = if differs { self.withdraw(&tenant.name, [""]) } else { None };
        let tenants = vec![v1::TenantRecord { revision: self.next_revision(), ..tenant }];
        v1::Rights { tenants, signing, ..Default::default() }
    }

    fn delete_tenant(&self, name: String) -> Changed {
        if !self.tenants().contains_key(&name) {
            return Ok(v1::Rights::default());
        }
        let users = self.users().values().filter(|u| u.tenant == name).map(|u| ("user", &u.name));
        let policies =
            self.policies().values().filter(|p| p.tenant == name).map(|p| ("accesspolicy", &p.name));
        if let Some((kind, other)) = policies.chain(users).next() {
            let message =
                format!("tenant {name} still has the {kind} {other}; delete its policies and users first");
            return Err(Reject::conflict(message));
        }
        Ok(v1::Rights { deleted_tenants: vec![name], ..Default::default() })
    }

    fn put_policy(&self, policy: v1::PolicyRecord) -> Changed {
        self.require_tenant(&policy.tenant)?;
        let old = self.policies().get(&policy.name);
        if let Some(old) = old.filter(|old| old.tenant != policy.tenant) {
            let message = format!("policy {} belongs to tenant {}; use another name", old.name, old.tenant);
            return Err(Reject::conflict(message));
        }
        if old.is_some_and(|old| *old == v1::PolicyRecord { revision: old.revision, ..policy.clone() }) {
            return Ok(v1::Rights::default());
        }
        policy.subjects.iter().try_for_each(|subject| self.require_free(subject, &policy.tenant))?;
        let (before, same_rules) =
            old.map_or((&[][..], true), |old| (&old.subjects[..], old.rules == policy.rules));
        let is_as_before = |s: &String| same_rules && before.contains(s) && policy.subjects.contains(s);
        // Who has no policy yet has no ticket that opens anything.
        let has_tickets = |subject: &String| self.policies_of(subject).next().is_some();
        let concerned = before.iter().chain(&policy.subjects).filter(|s| !is_as_before(s) && has_tickets(s));
        let signing = self.withdraw(&policy.tenant, concerned.map(String::as_str));
        let policies = vec![v1::PolicyRecord { revision: self.next_revision(), ..policy }];
        Ok(v1::Rights { policies, signing, ..Default::default() })
    }

    fn delete_policy(&self, name: String) -> v1::Rights {
        let Some(old) = self.policies().get(&name) else { return v1::Rights::default() };
        let signing = self.withdraw(&old.tenant, old.subjects.iter().map(String::as_str));
        v1::Rights { deleted_policies: vec![name], signing, ..Default::default() }
    }

    fn put_user(&self, op: v1::PutUser) -> Changed {
        undb_spec::check_name(&op.name).map_err(Reject::invalid)?;
        self.require_tenant(&op.tenant)?;
        self.require_free(&op.name, &op.tenant)?;
        let old = self.users().get(&op.name);
        if old.is_some_and(|old| old.is_service == op.is_service) {
            return Ok(v1::Rights::default());
        }
        let v1::PutUser { name, tenant, is_service } = op;
        Ok(self.with_user(v1::UserRecord { name, tenant, is_service, ..old.cloned().unwrap_or_default() }))
    }

    fn delete_user(&self, name: String) -> v1::Rights {
        let Some(old) = self.users().get(&name) else { return v1::Rights::default() };
        let signing = self.withdraw(&old.tenant, [name.as_str()]);
        v1::Rights { deleted_users: vec![name], signing, ..Default::default() }
    }

    fn add_token(&self, op: v1::AddToken) -> Changed {
        let mut user = self.user(&op.user)?.clone();
        if op.hash.len() != HASH_BYTES || op.note.len() > NOTE_BYTES_MAX || op.note.contains(char::is_control)
        {
            let message = format!(
                "a token needs a SHA-256 hash, and a note of at most {NOTE_BYTES_MAX} printable bytes"
            );
            return Err(Reject::invalid(message));
        }
        if user.tokens.iter().any(|token| token.hash == op.hash) {
            return Ok(v1::Rights::default());
        }
        let now_ms = self.access_time_ms();
        user.tokens.retain(|token| token.expires_at_ms == 0 || token.expires_at_ms > now_ms);
        if user.tokens.len() >= TOKENS_MAX {
            let message = format!(
                "user {} already has {TOKENS_MAX} tokens; revoke one first with `undb access revoke`",
                user.name
            );
            return Err(Reject::conflict(message));
        }
        let expires_at_ms = if op.ttl_ms == 0 { 0 } else { now_ms.saturating_add(op.ttl_ms) };
        user.tokens.push(v1::TokenRecord {
            hash: op.hash,
            created_at_ms: self.now_ms,
            expires_at_ms,
            note: op.note,
        });
        Ok(self.with_user(user))
    }

    fn revoke_token(&self, op: &v1::RevokeToken) -> Changed {
        let old = self.user(&op.user)?;
        let mut user = old.clone();
        user.tokens.retain(|token| token_id(&token.hash) != op.token_id);
        if user.tokens.len() == old.tokens.len() {
            return Ok(v1::Rights::default());
        }
        Ok(v1::Rights { signing: self.withdraw(&old.tenant, [old.name.as_str()]), ..self.with_user(user) })
    }

    fn with_user(&self, user: v1::UserRecord) -> v1::Rights {
        let users = vec![v1::UserRecord { revision: self.next_revision(), ..user }];
        v1::Rights { users, ..Default::default() }
    }

    fn user(&self, name: &str) -> Result<&v1::UserRecord, Reject> {
        let missing = || format!("there is no user {name:.80}; create it with `undb access add-user`");
        self.users().get(name).ok_or_else(|| Reject::new(ErrorCode::NotFound, missing()))
    }

    fn require_tenant(&self, name: &str) -> Result<(), Reject> {
        let missing = || format!("there is no tenant {name:.80}; apply a Tenant with this name first");
        self.tenants().get(name).map(drop).ok_or_else(|| Reject::new(ErrorCode::NotFound, missing()))
    }

    /// A subject is of one tenant: that is how a caller's tenant is known.
    fn require_free(&self, subject: &str, tenant: &str) -> Result<(), Reject> {
        let of_user = self.users().get(subject).map(|user| &user.tenant);
        let of_policy = self.policies_of(subject).next().map(|policy| &policy.tenant);
        match of_user.or(of_policy).filter(|other| *other != tenant) {
            Some(other) => Err(Reject::conflict(format!(
                "{subject} belongs to tenant {other}, and a subject cannot belong to two tenants; give \
                 tenant {tenant} its own subject"
            ))),
            None => Ok(()),
        }
    }
}
