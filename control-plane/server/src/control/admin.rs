//! What people and the operator ask for: objects in, objects out.

use super::deleted::{DeletedTables, is_retained};
use super::kind::Kind;
use super::migrations::ATTEMPTS_MAX;
use super::shared::Control;
use super::table_spec::{check_key_naming, parse_stored, with_spec};
use super::usage::system;
use super::{describe, explain, gate, health, restoring};
use tonic::{Request, Response, Status};
use undb_meta::plan::View;
use undb_proto::v1::{self, ErrorCode, meta_command::Op};
use undb_proto::wire_error;
use undb_spec::{Object, StoreCluster, Table};

const MS_PER_HOUR: u64 = 3_600_000;

/// What `Apply` found to do.
pub(super) enum Applied {
    Created,
    Configured,
    Unchanged,
}

impl Applied {
    fn word(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Configured => "configured",
            Self::Unchanged => "unchanged",
        }
    }
}

impl Control {
    async fn apply_object(&self, request: v1::ApplyRequest) -> Result<v1::ApplyResponse, v1::Error> {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        if let Some(result) = self.apply_backup_report(&request).await {
            return Ok(v1::ApplyResponse { result: result?.into(), ..Default::default() });
        }
        if let Some(result) = self.apply_clock_request(epoch, &request).await {
            return Ok(v1::ApplyResponse { result: result?, ..Default::default() });
        }
        if let Some(result) = self.apply_platform_report(&request) {
            result?;
            return Ok(v1::ApplyResponse { result: Applied::Configured.word().into(), ..Default::default() });
        }
        let invalid = |e: undb_spec::SpecError| wire_error(ErrorCode::InvalidArgument, e.to_string());
        let parsed = undb_spec::parse_json(&request.object_json).map_err(invalid)?;
        let (mut warnings, dry_run) = (parsed.warnings, request.dry_run);
        if let Object::Table(object) = &parsed.object {
            self.warn_of_table(object, &mut warnings);
        } else if request.create_only {
            return Err(wire_error(ErrorCode::InvalidArgument, "create_only applies only to a Table"));
        }
        if let Object::RouterGroup(object) = &parsed.object {
            self.warn_of_router_group(object, &mut warnings);
        }
        let was_compared = !request.expected_json.is_empty();
        let _turn = match was_compared && !dry_run {
            true => (Some(self.0.applying.write().await), None),
            false => (None, Some(self.0.applying.read().await)),
        };
        let mut attempts = 1;
        let result = loop {
            let revision = self.0.meta.state().revision();
            if was_compared {
                self.compare(&parsed.object, &request.expected_json)?;
            }
            let result = match &parsed.object {
                Object::StoreCluster(object) => {
                    break self.apply_store_cluster(epoch, object, dry_run).await?.word();
                }
                Object::RouterGroup(object) => self.apply_router_group(epoch, object, dry_run).await,
                Object::Table(object) => match &request.restore {
                    Some(step) => self.apply_restore_mark(epoch, object, step, dry_run).await,
                    None if request.create_only => {
                        self.apply_table_if_absent(epoch, object, dry_run).await.map(Applied::word)
                    }
                    None => self.apply_table(epoch, object, dry_run).await.map(Applied::word),
                },
                Object::Tenant(object) => break self.apply_tenant(object, dry_run).await?,
                Object::AccessPolicy(object) => break self.apply_policy(object, dry_run).await?,
                Object::TableLink(object) => {
                    break self.apply_link(epoch, object, dry_run, &mut warnings).await?;
                }
                Object::TableMigration(object) => self.apply_migration(epoch, object, dry_run).await,
            };
            let was_overtaken = result.as_ref().is_err_and(|error| error.code() == ErrorCode::Conflict)
                && self.0.meta.state().revision() != revision;
            if !was_overtaken || attempts == ATTEMPTS_MAX {
                break result?;
            }
            attempts += 1;
        };
        Ok(v1::ApplyResponse { result: result.into(), warnings, was_compared, error: None })
    }

    /// Refuses an apply whose object has changed since the caller read it.
    fn compare(&self, object: &Object, expected_json: &str) -> Result<(), v1::Error> {
        let (kind, name) = (Kind::parse(object.kind())?, object.name());
        let found =
            self.view(&self.0.meta.state(), |view| describe::objects(view, &self.0.links, kind, name, ""));
        let mut current = found.unwrap_or_default().pop().unwrap_or_default();
        current.as_object_mut().map(|fields| fields.remove("status"));
        if serde_json::from_str::<serde_json::Value>(expected_json).is_ok_and(|expected| expected == current)
        {
            return Ok(());
        }
        let message = format!("{} {name} was changed by another client meanwhile; try again", object.kind());
        Err(wire_error(ErrorCode::Conflict, message))
    }

    fn warn_of_table(&self, table: &Table, warnings: &mut Vec<String>) {
        let replication = &table.spec.replication;
        if replication.factor > 1 && replication.min_available() >= replication.factor {
            warnings.push(
                "spec.replication.minAvailable: it equals the replication factor, so no store of the table \
                 can be restarted, updated or drained"
                    .into(),
            );
        }
        let state = self.0.meta.state();
        if state.live_table(table.name()).is_none() && state.deleted_table(table.name()).is_some() {
            warnings.push(format!(
                "a deleted table `{}` is still retained; this creates a new, empty table with the same name",
                table.name()
            ));
        }
    }

    async fn apply_store_cluster(
        &self,
        epoch: u64,
        object: &StoreCluster,
        dry_run: bool,
    ) -> Result<Applied, v1::Error> {
        object
            .check_without_kubernetes()
            .map_err(|why| wire_error(ErrorCode::InvalidArgument, why.to_string()))?;
        let state = self.0.meta.state();
        let known = state.store_cluster(object.name());
        let wanted = Object::StoreCluster(object.clone());
        let applied = match known {
            None => Applied::Created,
            Some(known) => changed(&known.spec_json, &wanted)?,
        };
        if dry_run || matches!(applied, Applied::Unchanged) {
            return Ok(applied);
        }
        let record = v1::StoreClusterRecord {
            name: object.name().into(),
            spec_json: wanted.to_json(),
            // Of two that apply at once the second gets CONFLICT: it would overwrite what it has not seen.
            revision: known.map_or(0, |k| k.revision),
        };
        let op = Op::PutStoreCluster(v1::PutStoreCluster { store_cluster: Some(record) });
        self.0.meta.propose(epoch, op).await.map_err(v1::Error::from)?;
        Ok(applied)
    }

    pub(super) async fn apply_table(
        &self,
        epoch: u64,
        object: &Table,
        dry_run: bool,
    ) -> Result<Applied, v1::Error> {
        let state = self.0.meta.state();
        let Some(known) = state.live_table(object.name()) else {
            return self.apply_new_table(epoch, object, 0, dry_run).await;
        };
        check_key_naming(known, object)?;
        system::check_marker(known, object)?;
        let object = &restoring::carried_over(known, object, self.now().wall_ms);
        let fence = restoring::kept_fence(known, object);
        let applied = changed(&known.spec_json, &Object::Table(object.clone()))?;
        if matches!(applied, Applied::Unchanged) {
            if restoring::mark(object) == restoring::backup_of(known).as_ref() {
                return Ok(applied);
            }
            self.save_mark(epoch, known, object, fence, dry_run).await?;
            return Ok(Applied::Configured);
        }
        let wanted = with_spec(known, object);
        state.check_tenant_limits(&wanted, 0)?;
        let quota_bytes = state.quota_of(&wanted).and_then(|quota| quota.bytes).map(|size| size.0);
        self.check_table_change(known, object.spec.replication.factor, quota_bytes)?;
        if super::table_spec::reaches_replicas(known, object) || fence != undb_meta::restore_fence(known) {
            let mut record = self.moved_record(known, object, false)?;
            record.options.get_or_insert_default().restore_fence = fence;
            let table = Some(record);
            if !dry_run {
                let op = v1::MoveTable { table, expected_revision: known.revision, ..Default::default() };
                self.propose_move(epoch, op).await?;
            }
            return Ok(applied);
        }
        self.alter(epoch, with_spec(known, object), dry_run).await?;
        Ok(applied)
    }

    async fn apply_table_if_absent(
        &self,
        epoch: u64,
        object: &Table,
        dry_run: bool,
    ) -> Result<Applied, v1::Error> {
        let exists = self.0.meta.state().live_table(object.name()).is_some();
        if exists { Ok(Applied::Unchanged) } else { self.apply_new_table(epoch, object, 0, dry_run).await }
    }

    /// Creates a table, and never changes one that has appeared meanwhile. A `fence` other than 0 reserves the table for a restore.
    pub(super) async fn apply_new_table(
        &self,
        epoch: u64,
        object: &Table,
        fence: u64,
        dry_run: bool,
    ) -> Result<Applied, v1::Error> {
        let object = &self.with_initial_shards(&self.place_if_system(object)?)?;
        // Also for a dry run: it must be refused for the same reasons as the real call.
        self.first_record(object)?;
        if !dry_run {
            self.create_fenced_table(epoch, object, fence).await?;
        }
        Ok(Applied::Created)
    }

    /// `record` has the revision of the one that it was made from.
    pub(super) async fn alter(
        &self,
        epoch: u64,
        record: v1::TableRecord,
        dry_run: bool,
    ) -> Result<(), v1::Error> {
        if !dry_run {
            let alter =
                v1::AlterTable { expected_revision: record.revision, table: Some(record), shrinks: true };
            self.0.meta.propose(epoch, Op::AlterTable(alter)).await.map_err(v1::Error::from)?;
        }
        Ok(())
    }

    async fn delete_object(&self, request: v1::DeleteObjectRequest) -> Result<String, v1::Error> {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        let name = request.name.clone();
        if let Some(result) = self.retire(&request.kind, &name).await {
            return result;
        }
        match Kind::parse(&request.kind)? {
            Kind::Tables => self.delete_table(epoch, &request).await,
            Kind::DeletedTables => {
                let message = format!("to purge deleted tables, run `undb delete table {name} --now --kept`");
                Err(wire_error(ErrorCode::NotSupported, message))
            }
            Kind::StoreClusters => {
                let op = Op::DeleteStoreCluster(v1::DeleteStoreCluster { name: name.clone() });
                self.0.meta.propose(epoch, op).await.map_err(v1::Error::from)?;
                Ok(format!("storecluster {name} deleted"))
            }
            Kind::Links => self.delete_link(epoch, &name).await,
            Kind::RouterGroups => self.delete_router_group(epoch, &name).await,
            kind @ (Kind::Tenants | Kind::AccessPolicies | Kind::Users) => {
                self.delete_of_access(kind, name).await
            }
            Kind::Stores => {
                let message = format!(
                    "stores cannot be deleted; empty the store with `undb drain store {name}`, then remove \
                     it with `undb remove store {name}`"
                );
                Err(wire_error(ErrorCode::NotSupported, message))
            }
            Kind::Migrations => {
                let message = "migrations cannot be deleted; cancel one with `undb move table T --cancel`. \
                               The last few migrations of a table stay listed";
                Err(wire_error(ErrorCode::NotSupported, message))
            }
            Kind::Plans => {
                let message = "plans cannot be deleted; stop one with `undb plan cancel NAME`";
                Err(wire_error(ErrorCode::NotSupported, message))
            }
            Kind::Shards => self.delete_shard(epoch, &request).await,
            Kind::Leases => {
                let message = "leases cannot be deleted; they are released by their holder";
                Err(wire_error(ErrorCode::NotSupported, message))
            }
        }
    }

    /// Callers repeat a call whose answer they lost. By name alone the second one would reach the table that had the
    /// name before, and is still kept.
    async fn delete_table(&self, epoch: u64, request: &v1::DeleteObjectRequest) -> Result<String, v1::Error> {
        let (state, name) = (self.0.meta.state(), &request.name);
        let is_kept = |t: &&v1::TableRecord| t.name == *name && t.state() == v1::TableState::TableDeleted;
        let kept: Vec<u64> = state.tables().filter(is_kept).map(|t| t.table_id).collect();
        let ids = match (request.table_id, state.live_table(name)) {
            _ if request.kept && !request.now => {
                let message =
                    "the retained data of a deleted table can only be removed immediately; add --now";
                return Err(wire_error(ErrorCode::InvalidArgument, message));
            }
            _ if request.kept && kept.is_empty() => {
                let message =
                    format!("no deleted table {name} is retained; `undb get deletedtables` lists them");
                return Err(wire_error(ErrorCode::TableNotFound, message));
            }
            _ if request.kept => kept,
            (0, Some(live)) => vec![live.table_id],
            // A script that erases data must not see a success while that data is retained.
            (0, None)
                if request.now
                    && state.tables().any(|t| t.name == *name && is_retained(t, self.now().wall_ms)) =>
            {
                let message = format!(
                    "table {name} is deleted already, and its data is still retained; `undb delete table {name} --now \
                     --kept` purges it"
                );
                return Err(wire_error(ErrorCode::TableNotFound, message));
            }
            (0, None) if !kept.is_empty() => {
                return Ok(format!(
                    "table {name} is deleted already; `undb delete table {name} --now --kept` removes its \
                     retained data"
                ));
            }
            (0, None) => Vec::new(),
            (id, _) if state.table(id).is_some_and(|t| t.name != *name) => {
                return Err(wire_error(ErrorCode::Conflict, format!("table {id} is not named {name}")));
            }
            (id, _) => vec![id],
        };
        if ids.is_empty() {
            return Err(wire_error(ErrorCode::TableNotFound, format!("there is no table {name}")));
        }
        // Kept with the table: its data goes only when these clocks agree that the time is over.
        let clock_ms = self.view(&state, |view| view.clock_ms());
        // A system table is created again at once, so it could not be undeleted, and it must not hold up a drain.
        let now = request.now || ids.iter().all(|id| state.table(*id).is_some_and(system::is_system));
        let purged =
            request.kept.then(|| self.view(&state, |view| DeletedTables::find(view, name).summary()));
        let mut left_ms = 0;
        for table_id in ids {
            // IMPORTANT: metadata of an older build goes by the name, and would delete the live table.
            let live = state.live_table(name).filter(|t| t.table_id == table_id);
            let name = live.map(|t| t.name.clone()).unwrap_or_default();
            let version_floor = self.view(&state, |view| super::clocks::version_floor(view, table_id));
            let op = v1::DeleteTable { name, now, clock_ms, table_id, version_floor };
            let result = self.0.meta.propose(epoch, Op::DeleteTable(op)).await.map_err(v1::Error::from)?;
            self.0.reports.stirred.notify_one();
            let table = result.table.unwrap_or_default();
            left_ms = table.purge_after_ms.saturating_sub(self.now().wall_ms);
        }
        if let Some(purged) = purged.flatten() {
            let live =
                state.live_table(name).map_or("", |_| "; the existing table of this name is unchanged");
            return Ok(format!("purging {purged} named {name}{live}"));
        }
        Ok(match now || left_ms == 0 {
            true => format!("table {name} deleted; its data is being removed"),
            false => format!(
                "table {name} deleted; `undb undelete table {name}` can restore it within {} hours",
                left_ms.div_ceil(MS_PER_HOUR)
            ),
        })
    }

    /// The objects asked for. A name that does not exist is an error; a kind without objects is not.
    async fn objects(&self, request: &v1::GetObjectsRequest) -> Result<Vec<serde_json::Value>, v1::Error> {
        self.owned().map_err(|(error, _)| error)?;
        if let Some(mut objects) = self.health_objects(&request.kind) {
            objects.retain(|object| request.name.is_empty() || object["metadata"]["name"] == request.name);
            return Ok(objects);
        }
        // The lease outlasts the loss of metadata by some seconds, in which the mirror may show what no longer exists.
        if !self.0.meta.seen().borrow().following {
            let message = "cluster control has lost contact with the metadata; check the metadata members";
            return Err(v1::Error { retry_after_ms: 200, ..wire_error(ErrorCode::NotLeader, message) });
        }
        let (kind, state) = (Kind::parse(&request.kind)?, self.0.meta.state());
        let describe =
            |view: &View<'_>| describe::objects(view, &self.0.links, kind, &request.name, &request.table);
        let mut found = match kind {
            Kind::Tables | Kind::DeletedTables => self.settled_view(&state, describe)?,
            _ => self.view(&state, describe)?,
        };
        if matches!(kind, Kind::RouterGroups) {
            self.probe_router_groups(&mut found).await;
        }
        Ok(found)
    }

    fn explained(&self, request: &v1::ExplainRequest) -> Result<Vec<String>, v1::Error> {
        self.owned().map_err(|(error, _)| error)?;
        self.view(&self.0.meta.state(), |view| explain::lines(view, &request.kind, &request.name))
    }

    async fn undelete(&self, request: v1::UndeleteTableRequest) -> Result<String, v1::Error> {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        if let Some(adopted) = self.adopt_by_name(epoch, &request).await {
            return adopted;
        }
        let name = request.name;
        let state = self.0.meta.state();
        if let (None, Some(deleted)) = (state.live_table(&name), state.deleted_table(&name)) {
            state.check_route_can_return(deleted)?;
        }
        let deleted = state.deleted_table(&name).map(|table| table.table_id);
        let has_older = state.tables().any(|table| {
            table.name == name && Some(table.table_id) != deleted && is_retained(table, self.now().wall_ms)
        });
        let op = Op::UndeleteTable(v1::UndeleteTable { name: name.clone() });
        let result = self.0.meta.propose(epoch, op).await?;
        self.0.reports.stirred.notify_one();
        // Metadata answers the same to one who asks again and to one who had no need to.
        Ok(match deleted == result.table.map(|table| table.table_id) {
            true if has_older => {
                format!(
                    "table {name} is back; an older table of that name remains in `undb get deletedtables`"
                )
            }
            true => format!("table {name} is back"),
            false => format!("table {name} is not deleted; there was nothing to do"),
        })
    }
}

/// Whether an object that exists changes, or why it cannot.
fn changed(stored: &str, wanted: &Object) -> Result<Applied, v1::Error> {
    let mut old = parse_stored(stored)?;
    let was_guessed = super::review::take_word(&mut old, wanted);
    match undb_spec::changes(&old, wanted) {
        Ok(changes) if changes.is_empty() && !was_guessed => Ok(Applied::Unchanged),
        Ok(_) => Ok(Applied::Configured),
        Err(violations) => {
            let lines: Vec<String> = violations.iter().map(ToString::to_string).collect();
            Err(wire_error(ErrorCode::InvalidArgument, lines.join("\n")))
        }
    }
}

#[tonic::async_trait]
impl v1::admin_server::Admin for Control {
    async fn apply(&self, request: Request<v1::ApplyRequest>) -> Result<Response<v1::ApplyResponse>, Status> {
        let applied = self.apply_object(request.into_inner()).await;
        Ok(Response::new(
            applied.unwrap_or_else(|error| v1::ApplyResponse { error: Some(error), ..Default::default() }),
        ))
    }

    async fn get(
        &self,
        request: Request<v1::GetObjectsRequest>,
    ) -> Result<Response<v1::GetObjectsResponse>, Status> {
        let response = match self.objects(&request.into_inner()).await {
            Ok(objects) => {
                let objects_json = objects.iter().map(ToString::to_string).collect();
                v1::GetObjectsResponse { objects_json, error: None }
            }
            Err(error) => v1::GetObjectsResponse { error: Some(error), ..Default::default() },
        };
        Ok(Response::new(response))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteObjectRequest>,
    ) -> Result<Response<v1::DeleteObjectResponse>, Status> {
        Ok(Response::new(message(self.delete_object(request.into_inner()).await)))
    }

    async fn undelete(
        &self,
        request: Request<v1::UndeleteTableRequest>,
    ) -> Result<Response<v1::DeleteObjectResponse>, Status> {
        Ok(Response::new(message(Control::undelete(self, request.into_inner()).await)))
    }

    async fn status(&self, _request: Request<v1::Empty>) -> Result<Response<v1::StatusResponse>, Status> {
        if let Err((error, _)) = self.owned() {
            return Ok(Response::new(v1::StatusResponse { error: Some(error), ..Default::default() }));
        }
        Ok(Response::new(self.verdict().await))
    }

    async fn read_usage(
        &self,
        request: Request<v1::ReadUsageRequest>,
    ) -> Result<Response<v1::ReadUsageResponse>, Status> {
        let refused = |error| v1::ReadUsageResponse { error: Some(error), ..Default::default() };
        Ok(Response::new(self.usage(request.get_ref()).unwrap_or_else(refused)))
    }

    async fn change_plan(
        &self,
        request: Request<v1::ChangePlanRequest>,
    ) -> Result<Response<v1::ChangePlanResponse>, Status> {
        Ok(Response::new(match self.record_plan_change(request.into_inner()).await {
            Ok(changed) => v1::ChangePlanResponse { changed, error: None },
            Err(error) => v1::ChangePlanResponse { error: Some(error), changed: false },
        }))
    }

    async fn exchange_links(
        &self,
        request: Request<v1::ExchangeLinksRequest>,
    ) -> Result<Response<v1::ExchangeLinksResponse>, Status> {
        let refused = |error| v1::ExchangeLinksResponse { error: Some(error), ..Default::default() };
        Ok(Response::new(self.exchange(request.into_inner()).await.unwrap_or_else(refused)))
    }

    async fn change_link(
        &self,
        request: Request<v1::ChangeLinkRequest>,
    ) -> Result<Response<v1::ChangeLinkResponse>, Status> {
        let refused = |error| v1::ChangeLinkResponse { error: Some(error), ..Default::default() };
        Ok(Response::new(self.record_link_change(request.into_inner()).await.unwrap_or_else(refused)))
    }

    async fn acquire_disruption(
        &self,
        request: Request<v1::AcquireDisruptionRequest>,
    ) -> Result<Response<v1::DisruptionResponse>, Status> {
        Ok(Response::new(gate::answer(self.acquire(request.into_inner()).await)))
    }

    async fn disruption_status(
        &self,
        request: Request<v1::DisruptionStatusRequest>,
    ) -> Result<Response<v1::DisruptionResponse>, Status> {
        Ok(Response::new(gate::answer(self.keep(request.into_inner()).await)))
    }

    async fn release_disruption(
        &self,
        request: Request<v1::ReleaseDisruptionRequest>,
    ) -> Result<Response<v1::DisruptionResponse>, Status> {
        Ok(Response::new(gate::answer(self.release(request.into_inner()).await)))
    }

    async fn list_disruptions(
        &self,
        _request: Request<v1::Empty>,
    ) -> Result<Response<v1::ListDisruptionsResponse>, Status> {
        Ok(Response::new(self.disruptions()))
    }

    async fn plan_rollout(
        &self,
        request: Request<v1::PlanRolloutRequest>,
    ) -> Result<Response<v1::PlanRolloutResponse>, Status> {
        let refused = |error| v1::PlanRolloutResponse { error: Some(error), ..Default::default() };
        Ok(Response::new(self.rollout(request.get_ref()).unwrap_or_else(refused)))
    }

    async fn set_store(
        &self,
        request: Request<v1::SetStoreRequest>,
    ) -> Result<Response<v1::SetStoreResponse>, Status> {
        let changed = self.change_store(request.into_inner()).await;
        Ok(Response::new(
            changed.unwrap_or_else(|error| v1::SetStoreResponse { error: Some(error), ..Default::default() }),
        ))
    }

    async fn compact_store(
        &self,
        request: Request<v1::CompactStoreRequest>,
    ) -> Result<Response<v1::CompactResponse>, Status> {
        let refused = |error| v1::CompactResponse { error: Some(error), ..Default::default() };
        Ok(Response::new(self.ask_to_compact(request.into_inner()).await.unwrap_or_else(refused)))
    }

    async fn recover_shards(
        &self,
        request: Request<v1::RecoverShardsRequest>,
    ) -> Result<Response<v1::RecoverShardsResponse>, Status> {
        let refused = |error| v1::RecoverShardsResponse { error: Some(error), ..Default::default() };
        Ok(Response::new(self.force_recovery(request.into_inner()).await.unwrap_or_else(refused)))
    }

    async fn move_replica(
        &self,
        request: Request<v1::MoveReplicaRequest>,
    ) -> Result<Response<v1::MoveReplicaResponse>, Status> {
        Ok(Response::new(match self.change_move(request.into_inner()).await {
            Ok(message) => v1::MoveReplicaResponse { message, error: None },
            Err(error) => v1::MoveReplicaResponse { error: Some(error), ..Default::default() },
        }))
    }

    async fn reshape_shard(
        &self,
        request: Request<v1::ReshapeShardRequest>,
    ) -> Result<Response<v1::ReshapeShardResponse>, Status> {
        Ok(Response::new(match self.reshape_by_hand(request.into_inner()).await {
            Ok(shard_id) => v1::ReshapeShardResponse { shard_id, error: None },
            Err(error) => v1::ReshapeShardResponse { error: Some(error), ..Default::default() },
        }))
    }

    async fn explain(
        &self,
        request: Request<v1::ExplainRequest>,
    ) -> Result<Response<v1::ExplainResponse>, Status> {
        Ok(Response::new(match self.explained(request.get_ref()) {
            Ok(lines) => v1::ExplainResponse { lines, error: None },
            Err(error) => v1::ExplainResponse { error: Some(error), ..Default::default() },
        }))
    }

    async fn verify_cold_backup(
        &self,
        _request: Request<v1::Empty>,
    ) -> Result<Response<v1::VerifyColdBackupResponse>, Status> {
        Ok(Response::new(self.0.meta.verify_cold_backup().await))
    }

    async fn intercept(
        &self,
        request: Request<v1::InterceptRequest>,
    ) -> Result<Response<v1::InterceptResponse>, Status> {
        Ok(Response::new(match self.decide(request.into_inner()).await {
            Ok(message) => v1::InterceptResponse { message, error: None },
            Err(error) => v1::InterceptResponse { error: Some(error), ..Default::default() },
        }))
    }

    async fn change_access(
        &self,
        request: Request<v1::ChangeAccessRequest>,
    ) -> Result<Response<v1::ChangeAccessResponse>, Status> {
        Ok(Response::new(match self.change_users(request.into_inner()).await {
            Ok(changed) => v1::ChangeAccessResponse { changed, error: None },
            Err(error) => v1::ChangeAccessResponse { error: Some(error), changed: false },
        }))
    }

    async fn read_audit(
        &self,
        request: Request<v1::ReadAuditRequest>,
    ) -> Result<Response<v1::ReadAuditResponse>, Status> {
        let error = self.owned().err().map(|(error, _)| error);
        Ok(Response::new(v1::ReadAuditResponse {
            error,
            entries: health::audit_without_events(&self.0.meta.state(), request.into_inner()),
        }))
    }

    async fn meta_members(
        &self,
        _request: Request<v1::Empty>,
    ) -> Result<Response<v1::MetaMembersResponse>, Status> {
        Ok(Response::new(self.0.meta.members().await))
    }

    async fn change_meta_members(
        &self,
        request: Request<v1::ChangeMetaMembersRequest>,
    ) -> Result<Response<v1::MetaMembersResponse>, Status> {
        Ok(Response::new(self.0.meta.change_members(request.into_inner()).await))
    }
}

fn message(result: Result<String, v1::Error>) -> v1::DeleteObjectResponse {
    match result {
        Ok(message) => v1::DeleteObjectResponse { message, error: None },
        Err(error) => v1::DeleteObjectResponse { error: Some(error), ..Default::default() },
    }
}
