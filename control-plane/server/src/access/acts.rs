//! Each admin call in the words of the audit log, and what of it a user may ask and see.

use crate::control::usage::system::{has_marker, is_system};
use serde::Deserialize;
use serde_json::Value;
use undb_meta::{Identity, State};
use undb_proto::v1::{self, change_access_request::Change};
use undb_spec::{Object, QuotaSpec, Table};

const OF_CLUSTER: &str = "only cluster administrators may do that";
const NOT_ITS_TABLE: &str = "no policy grants the admin role on that table";
const OF_SYSTEM: &str = "only cluster administrators may create, change or delete a system table";
/// Of an object that is read before it is allowed.
const OBJECT_BYTES_MAX: usize = 1 << 20;

/// `Err`: why not.
type Verdict = Result<(), &'static str>;

pub(super) trait Asked {
    /// What it does; none: it changes nothing.
    fn act(&self) -> Option<String> {
        None
    }

    fn allows(&self, _state: &State, _user: &Identity) -> Verdict {
        Err(OF_CLUSTER)
    }
}

pub(super) trait Answer {
    /// Of an act that was not refused; none: all was as it asked for, or it has not happened yet.
    fn result(&self) -> Option<String> {
        Some("done".into())
    }

    /// Takes out what the user may not see.
    fn confine(&mut self, _state: &State, _user: &Identity) {}
}

fn administers(state: &State, user: &Identity, table: &str) -> Verdict {
    state.administers(user, table).then_some(()).ok_or(NOT_ITS_TABLE)
}

fn is_table(kind: &str) -> bool {
    ["table", "tables", "utb"].contains(&&kind.to_ascii_lowercase()[..])
}

fn is_tenant(kind: &str) -> bool {
    ["tenant", "tenants"].contains(&&kind.to_ascii_lowercase()[..])
}

/// Returns the part of a table's quota that a user may not change or remove. The user's tenant divides a limited sum among
/// its tables as it likes, because metadata keeps it within the limit.
fn fixed_quota(state: &State, user: &Identity, table: &Table) -> QuotaSpec {
    state.tenant_limits(&user.tenant).unlimited_part(table.spec.quota.clone().unwrap_or_default())
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_default()
}

/// What the log says of an object. The rest is skipped, so one of any size is named, and costs no more than its text.
#[derive(Default, Deserialize)]
struct Named {
    kind: Option<String>,
    metadata: Option<NamedMetadata>,
}

#[derive(Default, Deserialize)]
struct NamedMetadata {
    name: Option<String>,
    annotations: Option<Marks>,
}

#[derive(Deserialize)]
struct Marks {
    #[serde(rename = "undb.io/restoring")]
    restoring: Option<String>,
}

impl Asked for v1::ApplyRequest {
    fn act(&self) -> Option<String> {
        let text = &self.object_json;
        // `Named` refuses an annotation that is there twice. Cluster control takes the last, and so does a `Value`.
        let leniently = || (text.len() <= OBJECT_BYTES_MAX).then(|| Named::deserialize(json(text)).ok())?;
        let Named { kind, metadata } = serde_json::from_str(text).ok().or_else(leniently).unwrap_or_default();
        let NamedMetadata { name, annotations } = metadata.unwrap_or_default();
        let (kind, name) =
            (kind.as_deref().unwrap_or("object").to_ascii_lowercase(), name.as_deref().unwrap_or("?"));
        let why = match annotations.and_then(|marks| marks.restoring).as_deref() {
            None => String::new(),
            Some("") => ", to end its restore".into(),
            Some(backup) => format!(", to restore backup {backup:.40}"),
        };
        (!self.dry_run).then(|| format!("apply {kind:.40} {name:.63}{why}"))
    }

    fn allows(&self, state: &State, user: &Identity) -> Verdict {
        if self.object_json.len() > OBJECT_BYTES_MAX {
            return Err("the object is larger than 1 MiB");
        }
        // As cluster control will read it.
        let Ok(Object::Table(table)) = undb_spec::parse_stored(&self.object_json) else {
            return Err("users may apply only Table objects");
        };
        administers(state, user, table.name())?;
        if has_marker(&table) || state.live_table(table.name()).is_some_and(is_system) {
            return Err(OF_SYSTEM);
        }
        let Some(known) = state.live_table(table.name()) else { return Ok(()) };
        match undb_spec::parse_stored(&known.spec_json) {
            // A user could otherwise hand the table to a Table resource, which the operator applies as an administrator.
            Ok(Object::Table(old)) if old.team_namespace() != table.team_namespace() => {
                Err("only cluster administrators may change a table's label undb.io/namespace")
            }
            Ok(Object::Table(old))
                if fixed_quota(state, user, &old) == fixed_quota(state, user, &table)
                    && old.spec.planning == table.spec.planning
                    && old.spec.store_cluster == table.spec.store_cluster =>
            {
                Ok(())
            }
            _ => {
                Err("only cluster administrators may change a table's quota or storeCluster, or its planning")
            }
        }
    }
}

impl Answer for v1::ApplyResponse {
    fn result(&self) -> Option<String> {
        (self.result != "unchanged").then(|| self.result.clone())
    }
}

impl Asked for v1::GetObjectsRequest {
    fn act(&self) -> Option<String> {
        let what =
            if self.name.is_empty() { "all tables".into() } else { format!("table {:.63}", self.name) };
        (!self.backup_place.is_empty())
            .then(|| format!("begin a backup of {what} to {:.200}", self.backup_place))
    }

    fn allows(&self, state: &State, user: &Identity) -> Verdict {
        match (&self.kind[..], &self.name[..]) {
            (kind, "") if is_table(kind) && self.backup_place.is_empty() => Ok(()),
            // Else whoever may log in could write acts to the log, as fast as metadata takes them.
            (kind, "") if is_table(kind) => {
                let has_any = state.tables().any(|table| state.administers(user, &table.name));
                has_any.then_some(()).ok_or("the user is not an admin of any table")
            }
            (kind, name) if is_table(kind) => administers(state, user, name),
            // The answer is confined to the user's tables.
            ("deletedtables", _) if self.backup_place.is_empty() => Ok(()),
            ("shards", "") if !self.table.is_empty() => administers(state, user, &self.table),
            (kind, name) if is_tenant(kind) && self.backup_place.is_empty() => {
                let is_admin = state.rules_of(user).any(|rule| rule.role() == v1::AccessRole::Admin);
                (is_admin && (name.is_empty() || name == user.tenant)).then_some(()).ok_or(OF_CLUSTER)
            }
            _ => Err(OF_CLUSTER),
        }
    }
}

impl Answer for v1::GetObjectsResponse {
    fn confine(&mut self, state: &State, user: &Identity) {
        self.objects_json.retain(|text| {
            let object = json(text);
            let table = match object["kind"].as_str() {
                Some("Table" | "DeletedTable") => object["metadata"]["name"].as_str(),
                Some("Shard") => object["spec"]["table"].as_str(),
                Some("Tenant") => return object["metadata"]["name"] == user.tenant,
                _ => None,
            };
            table.is_some_and(|table| state.administers(user, table))
        });
    }
}

impl Asked for v1::DeleteObjectRequest {
    fn act(&self) -> Option<String> {
        let kind = self.kind.to_ascii_lowercase().replace("policies", "policy");
        let how = [(self.now, " now"), (self.kept, ", what is kept")];
        let how: String = how.into_iter().filter_map(|(is_set, word)| is_set.then_some(word)).collect();
        Some(format!("delete {:.40} {:.63}{how}", kind.trim_end_matches('s'), self.name))
    }

    fn allows(&self, state: &State, user: &Identity) -> Verdict {
        if !is_table(&self.kind) {
            return Err(OF_CLUSTER);
        }
        administers(state, user, &self.name)?;
        if state.live_table(&self.name).is_some_and(is_system) {
            return Err(OF_SYSTEM);
        }
        // Else it could apply the table anew, without.
        match state.live_table(&self.name).map(|known| undb_spec::parse_stored(&known.spec_json)) {
            None => Ok(()),
            Some(Ok(Object::Table(table))) if fixed_quota(state, user, &table) == QuotaSpec::default() => {
                Ok(())
            }
            Some(_) => Err("only cluster administrators may delete a table that has a quota"),
        }
    }
}

impl Asked for v1::UndeleteTableRequest {
    fn act(&self) -> Option<String> {
        Some(format!("undelete table {:.63}", self.name))
    }

    fn allows(&self, state: &State, user: &Identity) -> Verdict {
        administers(state, user, &self.name)
    }
}

impl Asked for v1::ChangeAccessRequest {
    fn act(&self) -> Option<String> {
        let Some(change) = &self.change else { return Some("change access in an unknown way".into()) };
        Some(match change {
            Change::PutUser(op) => format!("add user {:.63} to tenant {:.63}", op.name, op.tenant),
            Change::AddToken(op) => {
                format!("add token {} of {:.63}", undb_access::token_id(&op.hash), op.user)
            }
            Change::RevokeToken(op) => format!("revoke token {:.12} of {:.63}", op.token_id, op.user),
            Change::RotateKey(op) => {
                format!("rotate the signing key{}", if op.at_once { " at once" } else { "" })
            }
        })
    }
}

impl Answer for v1::ChangeAccessResponse {
    fn result(&self) -> Option<String> {
        self.changed.then(|| "done".into())
    }
}

impl Asked for v1::ChangePlanRequest {
    fn act(&self) -> Option<String> {
        use v1::change_plan_request::Change;
        let verb = match &self.change {
            Some(Change::Propose(_)) => "propose",
            Some(Change::Approve(_)) => "approve",
            Some(Change::Cancel(_)) => "cancel",
            Some(Change::Supersede(_)) => "withdraw",
            Some(Change::Progress(progress)) => match progress.phase() {
                v1::PlanPhase::PlanDone => "finish",
                v1::PlanPhase::PlanStale => "abandon",
                _ => return None,
            },
            None => "change",
        };
        Some(format!("{verb} plan {:.63}", self.name))
    }
}

impl Answer for v1::ChangePlanResponse {
    fn result(&self) -> Option<String> {
        self.changed.then(|| "done".into())
    }
}

impl Asked for v1::ExchangeLinksRequest {
    /// A backup reads the state of its table's link.
    fn allows(&self, state: &State, user: &Identity) -> Verdict {
        let only_reads = *self == Self { table: self.table.clone(), ..Self::default() };
        if only_reads && !self.table.is_empty() {
            administers(state, user, &self.table)
        } else {
            Err(OF_CLUSTER)
        }
    }
}

impl Answer for v1::ExchangeLinksResponse {
    fn confine(&mut self, state: &State, user: &Identity) {
        self.endpoint.clear();
        self.tables.retain(|table| state.administers(user, &table.name));
        self.tables.iter_mut().flat_map(|table| &mut table.link).for_each(|link| link.spec_json.clear());
    }
}

impl Asked for v1::ChangeLinkRequest {
    fn act(&self) -> Option<String> {
        use v1::change_link_request::Change;
        let verb = match &self.change {
            Some(Change::Open(open)) if open.is_forced => "force a failover of",
            Some(Change::Open(_)) => "become the primary of",
            Some(Change::Enter(stage)) if *stage == v1::LinkStage::Repairing as i32 => "repair",
            Some(Change::Release(_)) => "end the standby role of",
            Some(Change::Remove(_)) => "unlink",
            _ => return None,
        };
        Some(format!("{verb} the table with id {}", self.table_id))
    }
}

impl Answer for v1::ChangeLinkResponse {
    fn result(&self) -> Option<String> {
        self.changed.then(|| "done".into())
    }
}

impl Asked for v1::AcquireDisruptionRequest {
    fn act(&self) -> Option<String> {
        (!self.dry_run).then(|| {
            format!("take a lease ({:?}) on stores {:?} for {}", self.kind(), self.stores, self.holder)
        })
    }
}

impl Asked for v1::ReleaseDisruptionRequest {
    fn act(&self) -> Option<String> {
        Some(format!("release lease {}", self.lease_id))
    }
}

impl Answer for v1::DisruptionResponse {
    fn result(&self) -> Option<String> {
        self.done.then(|| "done".into())
    }
}

impl Asked for v1::SetStoreRequest {
    fn act(&self) -> Option<String> {
        let action = self.action().as_str_name().trim_start_matches("STORE_").to_ascii_lowercase();
        Some(format!("{action} store {}{}", self.store_id, if self.lost { " as lost" } else { "" }))
    }
}

impl Answer for v1::SetStoreResponse {
    fn result(&self) -> Option<String> {
        if !self.blocking.is_empty() {
            return Some("refused by the availability gate".into());
        }
        Some(format!("it is {:?}", self.store.as_ref()?.state()))
    }
}

impl Asked for v1::CompactStoreRequest {
    fn act(&self) -> Option<String> {
        self.begin.then(|| format!("compact store {}", self.store_id))
    }
}

impl Answer for v1::CompactResponse {
    fn result(&self) -> Option<String> {
        Some("begun".into())
    }
}

impl Asked for v1::MoveReplicaRequest {
    fn act(&self) -> Option<String> {
        let Self { shard_id, from_store_id, to_store_id, .. } = self;
        Some(match self.cancel {
            true => format!("cancel the move of shard {shard_id}"),
            false => format!("move shard {shard_id} from store {from_store_id} to {to_store_id}"),
        })
    }
}

impl Asked for v1::ReshapeShardRequest {
    fn act(&self) -> Option<String> {
        Some(format!("{} shard {}", if self.merge { "merge" } else { "split" }, self.shard_id))
    }
}

impl Asked for v1::RecoverShardsRequest {
    fn act(&self) -> Option<String> {
        self.confirmed.then(|| format!("force the recovery of shards; lost stores: {:?}", self.lost_stores))
    }
}

impl Answer for v1::RecoverShardsResponse {
    fn result(&self) -> Option<String> {
        const NAMED_MAX: usize = 8;
        let done = || self.shards.iter().filter(|shard| shard.outcome() == v1::RecoveryOutcome::RecoveryDone);
        let name = |shard: &v1::ShardRecovery| format!("{} from store {}", shard.shard_id, shard.store_id);
        let mut named: Vec<String> = done().take(NAMED_MAX).map(name).collect();
        if done().count() > NAMED_MAX {
            named.push(format!("and {} more", done().count() - NAMED_MAX));
        }
        let removed = &self.removed_stores;
        (!named.is_empty() || !removed.is_empty())
            .then(|| format!("removed stores {removed:?}; recovered shards [{}]", named.join(", ")))
    }
}

impl Asked for v1::InterceptRequest {
    fn act(&self) -> Option<String> {
        let what = match self.rule() {
            v1::Rule::Unspecified => format!("set the mode {}", self.mode().name()),
            rule if self.table.is_empty() => format!("allow {}", rule.name()),
            rule => format!("allow {} for table {:.63}", rule.name(), self.table),
        };
        Some(format!("{what}, by {:.40}: {:.200}", self.who, self.reason))
    }
}

impl Asked for v1::ChangeMetaMembersRequest {
    fn act(&self) -> Option<String> {
        Some(format!("change the members of metadata: remove {}, add `{:.100}`", self.remove, self.add))
    }
}

// For administrators, and they only look; the steps of a lease belong to the act that took it.
impl Asked for v1::Empty {}
impl Asked for v1::DisruptionStatusRequest {}
impl Asked for v1::PlanRolloutRequest {}
impl Asked for v1::ExplainRequest {}
impl Asked for v1::ReadAuditRequest {}
impl Asked for v1::ReadUsageRequest {}

impl Answer for v1::DeleteObjectResponse {}
impl Answer for v1::StatusResponse {}
impl Answer for v1::ListDisruptionsResponse {}
impl Answer for v1::PlanRolloutResponse {}
impl Answer for v1::MoveReplicaResponse {}
impl Answer for v1::ReshapeShardResponse {}
impl Answer for v1::ExplainResponse {}
impl Answer for v1::VerifyColdBackupResponse {}
impl Answer for v1::InterceptResponse {}
impl Answer for v1::MetaMembersResponse {}
impl Answer for v1::ReadAuditResponse {}
impl Answer for v1::ReadUsageResponse {}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whoever adds a call gives it an `act`, or names it here.
    const ONLY_LOOK: [&str; 10] = [
        "exchange_links",
        "status",
        "read_usage",
        "disruption_status",
        "list_disruptions",
        "plan_rollout",
        "explain",
        "verify_cold_backup",
        "meta_members",
        "read_audit",
    ];

    #[test]
    fn every_admin_call_is_an_act_or_is_known_only_to_look() {
        let if_asked = [
            ("get", v1::GetObjectsRequest { backup_place: "/b".into(), ..Default::default() }.act()),
            ("recover_shards", v1::RecoverShardsRequest { confirmed: true, ..Default::default() }.act()),
            ("compact_store", v1::CompactStoreRequest { begin: true, ..Default::default() }.act()),
            (
                "change_link",
                v1::ChangeLinkRequest {
                    change: Some(v1::change_link_request::Change::Remove(v1::Empty {})),
                    ..Default::default()
                }
                .act(),
            ),
        ];
        // These are all: `Guard` would not be an `Admin` without one.
        macro_rules! classified {
            ($($call:ident: $request:ident -> $response:ident;)*) => {$(
                let (call, act) = (stringify!($call), v1::$request::default().act());
                let act = act.or_else(|| if_asked.iter().find(|(name, _)| *name == call)?.1.clone());
                assert_ne!(act.is_some(), ONLY_LOOK.contains(&call), "{call}: {act:?}");
            )*};
        }
        admin_calls!(classified);
    }

    #[test]
    fn a_restore_is_named_and_blanks_hide_no_object() {
        let metadata = serde_json::json!({"name": "t", "annotations": {(undb_spec::RESTORING): "b1"}});
        let object = serde_json::json!({"kind": "Table", "metadata": metadata});
        let object_json = format!("{object}{}", " ".repeat(OBJECT_BYTES_MAX));
        let act = v1::ApplyRequest { object_json, ..Default::default() }.act();
        assert_eq!(act.as_deref(), Some("apply table t, to restore backup b1"));
    }

    #[test]
    fn an_annotation_that_is_there_twice_hides_no_object() {
        let twice = r#"{"undb.io/restoring": "b1", "undb.io/restoring": ""}"#;
        let object_json =
            format!(r#"{{"kind": "Table", "metadata": {{"name": "t", "annotations": {twice}}}}}"#);
        let act = v1::ApplyRequest { object_json, ..Default::default() }.act();
        assert_eq!(act.as_deref(), Some("apply table t, to end its restore"));
    }

    #[test]
    fn of_the_calls_to_a_member_only_recover_is_a_persons_and_changes_something() {
        let proto = include_str!("../../../../base/proto/proto/undb/v1/meta.proto");
        let calls = proto.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
        let look = ["Watch", "MetaStatus", "Members", "VerifyColdBackup"];
        // It calls these by itself, or for an admin call that it writes down.
        let of_control = ["Propose", "ChangeMembers", "Offer", "Deliver"];
        let others: Vec<&str> =
            calls.filter(|call| !look.contains(call) && !of_control.contains(call)).collect();
        assert_eq!(others, ["Recover"], "`meta/audit.rs` must write down what a person tells a member");
    }
}
