//! Tables in a team's namespace, which use a database in another namespace.
//!
//! ## Invariants
//! - The operator calls the control plane for such a Table only with a [`Grant`]: a Tenant in the database's namespace lists
//!   the Table's namespace, and matches its name.
//! - A pass that can change anything uses a read of the Tenants that began after the pass did. An earlier read only decides
//!   whether a pass can be skipped.
//! - The team's namespace receives addresses and the CA, but never a token.

use super::status::Shown;
use crate::apply::{self, Object};
use crate::control::ControlApi;
use crate::ctx::Ctx;
use crate::driver::Subject;
use crate::error::{Error, Result};
use crate::workload::{FIELD_MANAGER, LABEL_COMPONENT, LABEL_MANAGED_BY, Role, names};
use crate::{access, declared, read};
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use kube::api::{DynamicObject, ListParams};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use undb_crd::{Router, Table, Tenant};
use undb_spec::{QuotaSpec, TenantResources, matches_table};

/// How long a cached directory may be used to skip passes.
const TRUSTED_MS: u64 = 15_000;

/// Returns the namespace of a Table whose database is in another namespace.
pub fn namespace_of(table: &Table) -> Option<&str> {
    let database = table.spec.control_plane_ref.as_ref()?.namespace.as_deref()?;
    table.metadata.namespace.as_deref().filter(|own| *own != database)
}

/// Returns the namespace of a Table's ControlPlane.
pub fn database_namespace(subject: &Subject<Table>) -> &str {
    let named = subject.object.spec.control_plane_ref.as_ref().and_then(|named| named.namespace.as_deref());
    named.unwrap_or(&subject.namespace)
}

/// Identifies a ControlPlane.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Database {
    pub namespace: String,
    pub name: String,
}

/// The permission of a team's Table to use a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Grant {
    pub database: Database,
    /// A Tenant that grants it, but whose current spec the control plane does not have yet.
    pending_tenant: Option<String>,
    /// The limits of the Tenants that grant it, as far as the control plane has them.
    limits: Vec<TenantResources>,
    /// The data of the namespace's ConfigMap.
    connection: BTreeMap<String, String>,
}

/// The last directory that was read for each database. Clones share it.
#[derive(Clone, Default)]
pub struct Directories(
    // Leaf lock.
    Arc<Mutex<HashMap<Database, Arc<DirectoryReads>>>>,
);

/// The reads of one database's directory, which run one after the other.
#[derive(Default)]
struct DirectoryReads {
    /// The number of reads that have begun.
    begun: AtomicU64,
    /// The last directory, and the number of its read. It is locked during a read.
    latest: tokio::sync::Mutex<Option<(u64, Arc<Directory>)>>,
}

/// What the resources of a database say about its teams.
struct Directory {
    database: Database,
    tenants: Vec<TenantEntry>,
    /// The Routers that have proxies, by name, with their tenants.
    routers: BTreeMap<String, Vec<String>>,
    /// `endpoint`, and `ca.crt` if the database uses TLS.
    connection: BTreeMap<String, String>,
    read_at_ms: u64,
}

struct TenantEntry {
    name: String,
    namespaces: Vec<String>,
    tables: Vec<String>,
    limits: TenantResources,
    is_applied: bool,
}

/// Returns the grant of a team's Table, or [`Error::TableRefused`].
pub(super) async fn admit(ctx: &Ctx, subject: &Subject<Table>) -> Result<Grant> {
    let name = subject.control_plane()?.name_any();
    let database = Database { namespace: database_namespace(subject).into(), name };
    Directory::find(ctx, &database, 0).await?.grant(&subject.namespace, &subject.name)
}

/// Refuses to move a team's table. A tenant's administrators may not do that through the control plane either.
pub(super) fn refuse_move(table: &Table, shown: &Shown) -> Result<()> {
    let Some(current) = shown.store_cluster.as_ref().filter(|name| **name != table.spec.store_cluster) else {
        return Ok(());
    };
    let problem = format!(
        "the table is on StoreCluster {current}; name that one, or ask the database's administrator to run \
         `undb move table`"
    );
    Err(Error::invalid("spec.storeCluster", problem))
}

impl Grant {
    /// Whether the Table `table` in `namespace` would get the same grant, according to a recent directory.
    pub async fn is_current(&self, ctx: &Ctx, namespace: &str, table: &str) -> bool {
        let directory = Directory::find(ctx, &self.database, TRUSTED_MS).await;
        directory.and_then(|known| known.grant(namespace, table)).is_ok_and(|grant| grant == *self)
    }

    /// Maintains the ConfigMap `CONTROLPLANE.NAMESPACE` in the team's namespace. The chart's RBAC rules depend on this name.
    ///
    /// The ConfigMap has no owner, because Pods may go on using the database after the last Table has been deleted.
    pub async fn publish_connection(&self, ctx: &Ctx, namespace: &str) -> Result<()> {
        let labels = [(LABEL_COMPONENT, "connection"), (LABEL_MANAGED_BY, FIELD_MANAGER)];
        let metadata = ObjectMeta {
            name: Some(format!("{}.{}", self.database.name, self.database.namespace)),
            namespace: Some(namespace.into()),
            labels: Some(labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()),
            ..ObjectMeta::default()
        };
        apply::keep(ctx, ConfigMap { metadata, data: Some(self.connection.clone()), ..ConfigMap::default() })
            .await
    }

    /// Refuses to change a quota whose sum no Tenant limits. A tenant's administrators may not do that either.
    pub fn check_quota(&self, table: &Table, shown: &Shown) -> Result<()> {
        let fixed = |quota: QuotaSpec| {
            serde_json::json!(self.limits.iter().fold(quota, |quota, limits| limits.unlimited_part(quota)))
        };
        let current = fixed(serde_json::from_value(shown.spec["quota"].clone()).unwrap_or_default());
        let wanted = fixed(table.spec.quota.clone().unwrap_or_default());
        let mut fields =
            [&current, &wanted].into_iter().filter_map(Value::as_object).flat_map(|quota| quota.keys());
        let Some(field) = fields.find(|field| current[*field] != wanted[*field]) else { return Ok(()) };
        let undo = match &current[field] {
            Value::Null => "remove it".to_owned(),
            value => format!("set it to {value}"),
        };
        let problem = format!(
            "a team cannot change {field}, because its Tenant has no limit in force for that quota; {undo}, or ask \
             the database's administrator to extend spec.limits of the Tenant"
        );
        Err(Error::invalid("spec.quota", problem))
    }

    /// Creates the table, unless another one of its name has appeared meanwhile.
    pub async fn create_table(
        &self,
        ctx: &Ctx,
        control: &dyn ControlApi,
        table: &Table,
        wanted: &str,
    ) -> Result<()> {
        // The table would otherwise escape the tenant's limits.
        if let Some(tenant) = &self.pending_tenant {
            let remedy = "the table is created once the control plane has accepted that Tenant".into();
            return Err(Error::Missing { what: "the current spec of Tenant", name: tenant.clone(), remedy });
        }
        let outcome = control.create_table(wanted.to_owned()).await?;
        declared::report(ctx, table, &outcome).await;
        Ok(())
    }
}

impl Directory {
    /// Returns a directory whose read began after this call, or that is younger than `trusted_ms`. Concurrent passes share a read.
    async fn find(ctx: &Ctx, database: &Database, trusted_ms: u64) -> Result<Arc<Directory>> {
        let reads = ctx.teams.0.lock().entry(database.clone()).or_default().clone();
        let begun = reads.begun.load(SeqCst);
        let mut latest = reads.latest.lock().await;
        if let Some((number, known)) = &*latest
            && (*number > begun || ctx.clock.now_ms().abs_diff(known.read_at_ms) < trusted_ms)
        {
            return Ok(known.clone());
        }
        let number = reads.begun.fetch_add(1, SeqCst) + 1;
        let directory = Arc::new(Directory::read(ctx, database).await?);
        *latest = Some((number, directory.clone()));
        Ok(directory)
    }

    async fn read(ctx: &Ctx, database: &Database) -> Result<Directory> {
        let read_at_ms = ctx.clock.now_ms();
        let default = read::default_control_plane(ctx, &database.namespace).await?;
        let tenants = resources::<Tenant>(ctx, database, &default).await?;
        let routers = resources::<Router>(ctx, database, &default).await?;
        let connection = access::whereabouts(ctx, &database.namespace, &database.name).await?;
        Ok(Directory {
            database: database.clone(),
            tenants: tenants.iter().map(TenantEntry::of).collect(),
            routers: routers
                .iter()
                .filter(|router| router.data["spec"]["proxy"]["replicas"].as_u64() != Some(0))
                .map(|router| (router.name_any(), strings(&router.data["spec"]["tenants"])))
                .collect(),
            connection: connection
                .into_iter()
                .map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned()))
                .collect(),
            read_at_ms,
        })
    }

    fn grant(&self, namespace: &str, table: &str) -> Result<Grant> {
        let database = format!("{}/{}", self.database.namespace, self.database.name);
        let tenants: Vec<&TenantEntry> = self
            .tenants
            .iter()
            .filter(|tenant| tenant.namespaces.iter().any(|name| name == namespace))
            .collect();
        if tenants.is_empty() {
            let message = format!(
                "no Tenant of database {database} lists namespace {namespace}, so this Table has no effect on any \
                 table; ask the database's administrator to add the namespace to spec.namespaces of a Tenant"
            );
            return Err(Error::TableRefused { reason: "NamespaceNotAllowed", message });
        }
        let granting: Vec<&TenantEntry> =
            tenants.iter().copied().filter(|tenant| tenant.matches(table)).collect();
        if granting.is_empty() {
            let patterns: Vec<&str> =
                tenants.iter().flat_map(|tenant| &tenant.tables).map(String::as_str).collect();
            let message = format!(
                "in database {database}, namespace {namespace} may use only the table names {}; choose such a name, \
                 or ask the database's administrator to extend spec.tables of the Tenant",
                patterns.join(", ")
            );
            return Err(Error::TableRefused { reason: "NameNotAllowed", message });
        }
        let mut connection = self.connection.clone();
        if let Some(gateway) = self.gateway(&tenants) {
            connection.insert("gateway".into(), gateway);
        }
        let pending_tenant =
            granting.iter().find(|tenant| !tenant.is_applied).map(|tenant| tenant.name.clone());
        let limits = granting.iter().filter(|tenant| tenant.is_applied).map(|tenant| tenant.limits).collect();
        Ok(Grant { database: self.database.clone(), pending_tenant, limits, connection })
    }

    /// Returns the address of the gateway for all tenants of a namespace, so that its Tables agree on the ConfigMap.
    fn gateway(&self, tenants: &[&TenantEntry]) -> Option<String> {
        let dedicated = self
            .routers
            .iter()
            .find(|(_, served)| tenants.iter().any(|tenant| served.contains(&tenant.name)));
        let (router, _) = dedicated.or_else(|| self.routers.iter().find(|(_, served)| served.is_empty()))?;
        Some(names::address(
            &names::service_name(router, Role::Proxy),
            &self.database.namespace,
            names::GATEWAY_PORT,
        ))
    }
}

impl TenantEntry {
    fn of(tenant: &DynamicObject) -> Self {
        Self {
            name: tenant.name_any(),
            namespaces: strings(&tenant.data["spec"]["namespaces"]),
            tables: strings(&tenant.data["spec"]["tables"]),
            limits: serde_json::from_value(tenant.data["spec"]["limits"].clone()).unwrap_or_default(),
            is_applied: tenant.data["status"]["appliedGeneration"].as_i64() == tenant.metadata.generation,
        }
    }

    fn matches(&self, table: &str) -> bool {
        self.tables.iter().any(|pattern| matches_table(pattern, table))
    }
}

/// Lists the resources of a database that are not being deleted. `default` is the ControlPlane of those that name none.
async fn resources<K: Object>(ctx: &Ctx, database: &Database, default: &str) -> Result<Vec<DynamicObject>> {
    let api = read::untyped::<K>(ctx, Some(&database.namespace));
    let mut all = api.list(&ListParams::default()).await?.items;
    all.retain(|found| {
        let control_plane = found.data["spec"]["controlPlaneRef"]["name"].as_str().unwrap_or(default);
        control_plane == database.name && found.metadata.deletion_timestamp.is_none()
    });
    Ok(all)
}

fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(String::from).collect()
}
