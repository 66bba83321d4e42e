//! Rights from the command to the verdict of a store.

use super::audit::{ACTS_MAX, REFUSALS_MAX};
use super::*;
use crate::{Reject, cold};
use undb_access::{Refused, TICKET_MS_MAX, Verb, Verifier, new_token, token_hash, token_id};
use undb_proto::v1::{ErrorCode, change_rights::Change, meta_command::Op};

/// A member, a mirror of it, and what a store has heard.
#[derive(Default)]
struct World {
    state: State,
    mirror: State,
    store: Verifier,
    now_ms: u64,
}

impl World {
    fn new() -> Self {
        let mut world = Self::default();
        world.run(Op::InitCluster(v1::InitCluster { cluster_id: "c".into() })).expect("new");
        world.wait(1000);
        let early = world.try_change(tenant("shop", "shop-*"));
        assert_eq!(early, Err(ErrorCode::NotSupported), "below the level");
        let raise = v1::RaiseLevel { level: undb_types::LEVEL, stores: Vec::new(), kept: true };
        world.run(Op::RaiseLevel(raise)).expect("no store holds it");
        assert!(world.state.trust(None).is_none() && world.state.image().rights.is_none());
        world.change(tenant("shop", "shop-*"));
        world.change(key(1, |op| op.if_none = true));
        for user in ["ann", "bob"] {
            world.change(Change::PutUser(v1::PutUser {
                name: user.into(),
                tenant: "shop".into(),
                is_service: false,
            }));
            world.change(add_token(user, 1, 0));
        }
        world.change(policy("all", "shop", &["ann", "bob"], "*", AccessRole::Read, &[]));
        world
    }

    fn run(&mut self, op: Op) -> Result<(), Reject> {
        let control_lease = self.state.control_lease.epoch;
        let command = v1::MetaCommand { now_ms: self.now_ms, control_lease, share: None, op: Some(op) };
        let applied = self.state.apply(command)?;
        self.mirror.absorb(applied.revision, applied.change);
        if let Some(trust) = self.mirror.trust(self.store.version()) {
            self.store.learn(&trust);
        }
        Ok(())
    }

    fn try_change(&mut self, change: Change) -> Result<(), ErrorCode> {
        self.run(Op::ChangeRights(v1::ChangeRights { change: Some(change) })).map_err(|reject| reject.code)
    }

    /// Twice: whoever lost the answer asks again.
    fn change(&mut self, change: Change) {
        self.try_change(change.clone()).expect("accepted");
        let revision = self.state.revision;
        self.try_change(change).expect("accepted again");
        assert_eq!(self.state.revision, revision);
        assert_eq!(self.mirror.rights, self.state.rights);
    }

    fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
        let renew = v1::AcquireControlLease { owner: "o".into(), address: "a".into(), ttl_ms: 10_000 };
        self.run(Op::AcquireControlLease(renew)).expect("ours");
    }

    fn log_in(&self, user: &str, table: &str) -> Bytes {
        let who = self.mirror.user_by_token(&new_token(user, [1; 32])).expect("known");
        let partitioning = v1::Partitioning::Range.into();
        let table = v1::TableRecord { table_id: 7, name: table.into(), partitioning, ..Default::default() };
        let ticket = self.mirror.ticket(&who, Some(&table), u64::MAX);
        self.mirror.signer().expect("a key").sign(&ticket).expect("small")
    }

    fn verdict(&self, ticket: &[u8]) -> Option<Refused> {
        self.store.verify(ticket).err()
    }
}

fn tenant(name: &str, tables: &str) -> Change {
    Change::PutTenant(v1::TenantRecord {
        name: name.into(),
        tables: vec![tables.into()],
        ..Default::default()
    })
}

fn policy(
    name: &str,
    of: &str,
    who: &[&str],
    tables: &str,
    role: AccessRole,
    keys: &[&'static str],
) -> Change {
    let prefixes = keys.iter().map(|prefix| Bytes::from(*prefix)).collect();
    Change::PutPolicy(v1::PolicyRecord {
        name: name.into(),
        tenant: of.into(),
        subjects: who.iter().map(ToString::to_string).collect(),
        rules: vec![v1::PolicyRule { tables: vec![tables.into()], prefixes, role: role.into() }],
        ..Default::default()
    })
}

fn add_token(user: &str, random: u8, ttl_ms: u64) -> Change {
    let hash = token_hash(&new_token(user, [random; 32]));
    Change::AddToken(v1::AddToken { user: user.into(), hash, ttl_ms, note: String::new() })
}

fn key(id: u8, how: impl FnOnce(&mut v1::AddKey)) -> Change {
    let key = v1::SigningKey { key_id: id.into(), seed: vec![id; 32].into(), ..Default::default() };
    let mut op = v1::AddKey { key: Some(key), ..Default::default() };
    how(&mut op);
    Change::AddKey(op)
}

#[test]
fn policies_add_up_and_end_at_the_tables_of_their_tenant() {
    let mut world = World::new();
    world.change(policy("own", "shop", &["ann"], "shop-carts", AccessRole::Write, &["ann/"]));
    let may = |user, table, verb, key: &str| {
        world.store.verify(&world.log_in(user, table)).expect("good").allows_hash_key(verb, key.as_bytes())
    };
    assert!(may("ann", "shop-carts", Verb::Write, "ann/1") && may("ann", "shop-carts", Verb::Read, "bob/1"));
    assert!(
        !may("ann", "shop-carts", Verb::Write, "bob/1") && !may("ann", "shop-items", Verb::Write, "ann/1")
    );
    assert!(!may("bob", "shop-carts", Verb::Write, "ann/1") && !may("ann", "bank", Verb::Read, "ann/1"));
}

#[test]
fn a_call_that_began_before_its_token_was_revoked_gets_nothing_afterwards() {
    let mut world = World::new();
    world.change(policy("own", "shop", &["ann"], "*", AccessRole::Admin, &[]));
    let token = new_token("ann", [1; 32]);
    let who = world.mirror.user_by_token(&token).expect("known");
    assert!(world.mirror.administers(&who, "shop-carts"));
    let revoke = v1::RevokeToken { user: "ann".into(), token_id: token_id(&token_hash(&token)) };
    world.try_change(Change::RevokeToken(revoke)).expect("hers");
    assert!(world.mirror.rules_on(&who, "shop-carts").is_empty());
    let ticket = world.mirror.ticket(&who, None, TICKET_MS_MAX);
    let signed = world.mirror.signer().expect("a key").sign(&ticket).expect("small");
    assert_eq!(world.verdict(&signed), Some(Refused::Expired));
}

#[test]
fn a_subject_is_of_one_tenant_and_a_tenant_goes_last() {
    let mut world = World::new();
    let theirs = |who| policy("theirs", "bank", &[who], "*", AccessRole::Admin, &[]);
    assert_eq!(world.try_change(theirs("sa:bank/app")), Err(ErrorCode::NotFound));
    world.change(tenant("bank", "bank"));
    assert_eq!(world.try_change(theirs("ann")), Err(ErrorCode::Conflict));
    world.change(theirs("sa:bank/app"));
    let app = world.state.named_subject("sa:bank/app").expect("named");
    assert!(world.state.administers(&app, "bank") && !world.state.administers(&app, "shop-carts"));
    assert_eq!(world.try_change(Change::DeleteTenant("bank".into())), Err(ErrorCode::Conflict));
    world.change(Change::DeletePolicy("theirs".into()));
    world.change(Change::DeleteTenant("bank".into()));
    assert_eq!(world.state.named_subject("sa:bank/app"), None);
}

#[test]
fn every_change_withdraws_the_tickets_that_it_concerns_until_they_have_expired() {
    let token_id = token_id(&token_hash(&new_token("ann", [1; 32])));
    for (change, spares_bob) in [
        (Change::RevokeToken(v1::RevokeToken { user: "ann".into(), token_id }), true),
        (Change::DeleteUser("ann".into()), true),
        (policy("all", "shop", &["bob"], "*", AccessRole::Read, &[]), true),
        (policy("more", "shop", &["ann"], "*", AccessRole::Write, &[]), true),
        (policy("all", "shop", &["ann", "bob"], "*", AccessRole::Read, &["a"]), false),
        (Change::DeletePolicy("all".into()), false),
        (tenant("shop", "shop-items"), false),
    ] {
        let mut world = World::new();
        let (ann, bob) = (world.log_in("ann", "shop-carts"), world.log_in("bob", "shop-carts"));
        world.change(change.clone());
        assert_eq!(world.verdict(&ann), Some(Refused::Withdrawn), "{change:?}");
        assert_eq!(world.verdict(&bob).is_none(), spares_bob, "{change:?}");
        assert_eq!(world.verdict(&world.log_in("bob", "shop-carts")), None);
        for _ in 0..30 {
            world.wait(60_000);
            world.change(Change::Forget(v1::Empty {}));
            assert!(world.verdict(&ann).is_some());
        }
        assert!(world.state.rights.signing.withdrawals.is_empty());
    }
}

#[test]
fn the_trust_record_stays_small_and_forgets_nobody() {
    let mut world = World::new();
    let ann = world.log_in("ann", "shop-carts");
    world.change(Change::DeleteUser("ann".into()));
    for n in 0..300 {
        world.try_change(tenant(&format!("t{n}"), "a")).expect("new");
        world.try_change(tenant(&format!("t{n}"), "b")).expect("changed");
    }
    assert!(world.state.trust(None).expect("a key").withdrawals.len() < 100);
    assert_eq!(world.verdict(&ann), Some(Refused::Withdrawn));
}

#[test]
fn no_ticket_outlives_its_token() {
    let mut world = World::new();
    world.change(add_token("ann", 2, 60_000));
    let token = new_token("ann", [2; 32]);
    let who = world.state.user_by_token(&token).expect("young");
    assert_eq!(
        world.state.ticket(&who, None, TICKET_MS_MAX).expires_at_ms,
        world.state.access_time_ms() + 60_000
    );
    world.wait(60_000);
    assert_eq!(world.state.user_by_token(&token), None);
    assert_eq!(world.state.user_by_token(&new_token("ann", [3; 32])), None);
}

#[test]
fn a_new_key_is_known_before_it_signs_and_the_old_one_goes() {
    let mut world = World::new();
    let unaware = world.store.clone();
    world.change(key(2, |_| ()));
    let early = world.log_in("ann", "shop-carts");
    assert!(unaware.verify(&early).is_ok());
    world.wait(60_000);
    let later = world.log_in("ann", "shop-carts");
    assert_eq!(unaware.verify(&later).err(), Some(Refused::UnknownKey));
    assert_eq!((world.verdict(&early), world.verdict(&later)), (None, None));
    world.wait(3_600_000);
    world.change(Change::Forget(v1::Empty {}));
    assert_eq!(world.verdict(&early), Some(Refused::UnknownKey));
    let stolen = world.log_in("ann", "shop-carts");
    world.change(key(3, |op| op.replaces = true));
    assert_eq!(world.verdict(&stolen), Some(Refused::UnknownKey));
    assert_eq!(world.verdict(&world.log_in("ann", "shop-carts")), None);
    assert!(!format!("{:?}", world.state).contains("seed"));
}

#[test]
fn a_change_of_a_user_or_a_policy_copies_no_other() {
    let mut world = World::new();
    let names: Vec<String> = (0..500).map(|n| format!("u{n:03}")).collect();
    for name in &names {
        let user = v1::PutUser { name: name.clone(), tenant: "shop".into(), is_service: false };
        world.try_change(Change::PutUser(user)).expect("new");
        world.try_change(policy(name, "shop", &[name], "*", AccessRole::Read, &[])).expect("new");
    }
    let before = world.mirror.clone();
    world.change(add_token("ann", 2, 0));
    world.change(Change::DeletePolicy("all".into()));
    let after = &world.mirror;
    for name in &names {
        assert!(std::ptr::eq(before.users().get(name).expect("put"), after.users().get(name).expect("kept")));
        let [old, new] = [&before, after].map(|state| state.policies_of(name).next().expect("named"));
        assert!(std::ptr::eq(old, new));
    }
    assert_eq!(Vec::from_iter(after.users().changed_since(before.users())), ["ann"]);
    let rows = cold::changes(&before, after);
    let rows: Vec<_> = rows.iter().map(|((_, name), row)| (&name[..], row.is_some())).collect();
    assert_eq!(rows, [("all", false), ("ann", true)]);
    assert!(after.policies().values().map(|policy| &policy.name).eq(&names), "listed by name");
}

fn entry(who: &str, what: &str, is_refusal: bool) -> v1::AuditEntry {
    v1::AuditEntry { who: who.into(), what: what.into(), is_refusal, ..Default::default() }
}

#[test]
fn the_cold_backup_has_all_but_the_key() {
    let mut world = World::new();
    world.run(Op::NoteAudit(v1::NoteAudit { entries: vec![entry("ann", "delete", false)] })).expect("noted");
    assert_eq!(State::decode(&world.state.encode()).expect("an image"), world.state);
    let changes = cold::changes(&State::default(), &world.state);
    let rows = changes.into_iter().filter_map(|(key, row)| Some((key, row?))).collect();
    let image = cold::Backup::decode(&cold::Head::of(&world.state), &rows).expect("readable").image;
    let back = State::from_image(v1::MetaImage { format_version: 2, ..image }).expect("an image");
    assert_eq!(back.rights, Rights { signing: Arc::default(), ..world.state.rights.clone() });
    assert!(back.lacks_key() && back.trust(world.store.version()).is_some());
}

#[test]
fn nobody_pushes_others_out_of_the_audit_log() {
    let mut world = World::new();
    let mut note = |entries| world.run(Op::NoteAudit(v1::NoteAudit { entries })).expect("noted");
    note(vec![entry("ann", "delete", false), entry("bob", "read", true), entry("bob", "read", true)]);
    for n in 0..ACTS_MAX + 10 {
        let refusal = (n < REFUSALS_MAX + 10).then(|| entry("stranger", &n.to_string(), true));
        note([entry("busy", &n.to_string(), false)].into_iter().chain(refusal).collect());
    }
    let read = |who: &str| {
        world.mirror.audit(&v1::ReadAuditRequest { limit: u32::MAX, who: who.into(), ..Default::default() })
    };
    assert_eq!(read("").len(), ACTS_MAX + REFUSALS_MAX);
    assert_eq!((read("ann").len(), read("bob").len(), read("bob")[0].count), (1, 1, 2));
    assert_eq!(world.mirror.rights, world.state.rights);
}
