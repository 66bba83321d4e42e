//! Who may do what: tenants, users, policies, and what follows from them (docs/operate/access-control.md).
//!
//! ```text
//! token --user_by_token--> Identity --ticket(table)--> v1::Ticket, for access to sign
//! ChangeRights --> records, and withdrawals of older tickets --trust--> stores, routers, proxies
//! ```
//! All of it is a function of the state, the time too: so a ticket made from any older copy has expired when its withdrawal
//! is forgotten.
//!
//! Where to look: commands -> `change`; keys and withdrawals -> `signing`; the audit log -> `audit`.

mod audit;
mod change;
mod signing;
#[cfg(test)]
mod tests;

use crate::tenant_limits::LimitedTenants;
use crate::{IdMap, NameMap, State};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use undb_proto::v1::{self, AccessRole};
use undb_spec::matches_table;

/// A copy of the state shares all of it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Rights {
    pub declared: Declared,
    signing: Arc<v1::Signing>,
    pub acts: IdMap<v1::AuditEntry>,
    refusals: IdMap<v1::AuditEntry>,
    /// Of the newest entry of either.
    audit_number: u64,
}

/// What people have declared, by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Declared {
    pub tenants: NameMap<v1::TenantRecord>,
    pub users: NameMap<v1::UserRecord>,
    pub policies: NameMap<v1::PolicyRecord>,
    /// An index of `tenants`.
    pub limited: LimitedTenants,
    /// By subject: the policies that name it.
    naming: NameMap<BTreeSet<String>>,
}

/// Somebody who has proven who it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub tenant: String,
    pub subject: String,
    /// When the proof ends; no ticket outlives it.
    pub until_ms: u64,
    /// Of the user's token. It is asked again at each use: a caller may send the rest of its call as late as it likes.
    token_hash: Option<Bytes>,
}

impl State {
    /// The time by which tickets and tokens expire. It is the end of the control lease, because every copy of the state
    /// has that, and because it stands still while cluster control is away.
    pub fn access_time_ms(&self) -> u64 {
        self.control_lease.expires_at_ms
    }

    pub fn tenants(&self) -> &NameMap<v1::TenantRecord> {
        &self.rights.declared.tenants
    }

    pub fn users(&self) -> &NameMap<v1::UserRecord> {
        &self.rights.declared.users
    }

    pub fn policies(&self) -> &NameMap<v1::PolicyRecord> {
        &self.rights.declared.policies
    }

    /// Whose token it is, unless it is revoked or has expired.
    pub fn user_by_token(&self, token: &str) -> Option<Identity> {
        let hash = undb_access::token_hash(token);
        let user = self.users().get(undb_access::user_of_token(token)?)?;
        // The time of this comparison tells of a hash, which leads to no token.
        let record = user.tokens.iter().find(|record| record.hash == hash)?;
        let until_ms = if record.expires_at_ms == 0 { u64::MAX } else { record.expires_at_ms };
        let identity = Identity {
            tenant: user.tenant.clone(),
            subject: user.name.clone(),
            until_ms,
            token_hash: Some(hash),
        };
        self.is_still_proven(&identity).then_some(identity)
    }

    fn is_still_proven(&self, who: &Identity) -> bool {
        let Some(hash) = &who.token_hash else { return true };
        let has_it = |user: &v1::UserRecord| user.tokens.iter().any(|record| record.hash == *hash);
        self.access_time_ms() < who.until_ms && self.users().get(&who.subject).is_some_and(has_it)
    }

    /// Of a certificate or a ServiceAccount that has been checked. None: no policy names it.
    pub fn named_subject(&self, subject: &str) -> Option<Identity> {
        let tenant = self.policies_of(subject).next()?.tenant.clone();
        Some(Identity { tenant, subject: subject.into(), until_ms: u64::MAX, token_hash: None })
    }

    /// All its rules, before the tables of its tenant bound them.
    pub fn rules_of<'a>(&'a self, who: &'a Identity) -> impl Iterator<Item = &'a v1::PolicyRule> {
        let is_proven = self.is_still_proven(who);
        self.policies_of(&who.subject)
            .filter(move |policy| is_proven && policy.tenant == who.tenant)
            .flat_map(|p| &p.rules)
    }

    /// Those that apply to a table of this name, whether there is one or not.
    pub fn rules_on<'a>(&'a self, who: &'a Identity, table: &str) -> Vec<&'a v1::PolicyRule> {
        let names = |patterns: &[String]| patterns.iter().any(|pattern| matches_table(pattern, table));
        if !self.tenants().get(&who.tenant).is_some_and(|tenant| names(&tenant.tables)) {
            return Vec::new();
        }
        self.rules_of(who)
            .filter(|rule| rule.role() != AccessRole::Unspecified && names(&rule.tables))
            .collect()
    }

    pub fn administers(&self, who: &Identity, table: &str) -> bool {
        self.rules_on(who, table).iter().any(|rule| rule.role() == AccessRole::Admin)
    }

    /// What is to be signed. Without a table it only says who it is.
    pub fn ticket(&self, who: &Identity, table: Option<&v1::TableRecord>, life_ms: u64) -> v1::Ticket {
        let now_ms = self.access_time_ms();
        let until_ms = if self.is_still_proven(who) { who.until_ms } else { 0 };
        let mut ticket = v1::Ticket {
            cluster_id: self.cluster.cluster_id.clone(),
            incarnation: self.cluster.incarnation,
            tenant: who.tenant.clone(),
            subject: who.subject.clone(),
            revision: self.revision,
            issued_at_ms: now_ms,
            expires_at_ms: now_ms.saturating_add(life_ms.min(undb_access::TICKET_MS_MAX)).min(until_ms),
            ..Default::default()
        };
        let Some(table) = table else { return ticket };
        let rules = self.rules_on(who, &table.name);
        let writes = |rule: &v1::PolicyRule| matches!(rule.role(), AccessRole::Write | AccessRole::Admin);
        ticket.read_prefixes = prefixes(rules.iter().copied().filter(|rule| !writes(rule)));
        ticket.write_prefixes = prefixes(rules.iter().copied().filter(|rule| writes(rule)));
        ticket.administers = rules.iter().any(|rule| rule.role() == AccessRole::Admin);
        v1::Ticket {
            table_id: table.table_id,
            table: table.name.clone(),
            partitioning: table.partitioning,
            ..ticket
        }
    }

    fn policies_of<'a>(&'a self, subject: &str) -> impl Iterator<Item = &'a v1::PolicyRecord> + use<'a> {
        let names = self.rights.declared.naming.get(subject).into_iter().flatten();
        names.filter_map(|name| self.policies().get(name))
    }
}

/// Without those that a shorter one has in it.
fn prefixes<'a>(rules: impl Iterator<Item = &'a v1::PolicyRule>) -> Vec<Bytes> {
    let mut all = Vec::new();
    for rule in rules {
        all.extend(rule.prefixes.iter().cloned().chain(rule.prefixes.is_empty().then(Bytes::new)));
    }
    all.sort();
    all.dedup_by(|later, kept| later.starts_with(&kept[..]));
    all
}

impl Rights {
    pub fn from_image(image: Option<v1::Rights>) -> Self {
        let mut rights = Self::default();
        rights.absorb(image.unwrap_or_default());
        rights
    }

    /// None where there is nothing: such an image is as before there were tenants.
    pub fn image(&self) -> Option<v1::Rights> {
        let image = v1::Rights {
            tenants: self.declared.tenants.values().cloned().collect(),
            users: self.declared.users.values().cloned().collect(),
            policies: self.declared.policies.values().cloned().collect(),
            signing: (self.signing.revision > 0).then(|| v1::Signing::clone(&self.signing)),
            audit: self.acts.values().chain(self.refusals.values()).cloned().collect(),
            ..Default::default()
        };
        (image != v1::Rights::default()).then_some(image)
    }

    /// The only way in which it changes, on members too: so copies cannot differ from them.
    pub fn absorb(&mut self, mut change: v1::Rights) {
        if let Some(signing) = change.signing.take() {
            self.signing = Arc::new(signing);
        }
        for entry in std::mem::take(&mut change.audit) {
            self.audit_number = self.audit_number.max(entry.number);
            let log = if entry.is_refusal { &mut self.refusals } else { &mut self.acts };
            log.insert(entry.number, entry);
        }
        for number in std::mem::take(&mut change.deleted_audit) {
            self.acts.remove(&number);
            self.refusals.remove(&number);
        }
        self.declared.absorb(change);
    }
}

impl Declared {
    fn absorb(&mut self, change: v1::Rights) {
        for tenant in change.tenants {
            self.limited.insert(&tenant);
            self.tenants.insert(tenant.name.clone(), tenant);
        }
        change.users.into_iter().for_each(|user| self.users.insert(user.name.clone(), user));
        for policy in change.policies {
            self.remove_policy(&policy.name);
            for subject in &policy.subjects {
                let mut names = self.naming.remove(subject).unwrap_or_default();
                names.insert(policy.name.clone());
                self.naming.insert(subject.clone(), names);
            }
            self.policies.insert(policy.name.clone(), policy);
        }
        for name in &change.deleted_tenants {
            self.limited.remove(name);
            self.tenants.remove(name);
        }
        for name in &change.deleted_users {
            self.users.remove(name);
        }
        for name in &change.deleted_policies {
            self.remove_policy(name);
        }
    }

    fn remove_policy(&mut self, name: &str) {
        for subject in self.policies.remove(name).map(|policy| policy.subjects).unwrap_or_default() {
            let mut names = self.naming.remove(&subject).unwrap_or_default();
            names.remove(name);
            if !names.is_empty() {
                self.naming.insert(subject, names);
            }
        }
    }
}
