//! What the API server checks besides types: bounds, and rules in CEL with a sentence each. The same
//! rules as `check` and `change`, for those who never run `undb apply`, and those of Kubernetes.
//!
//! Lists and texts have bounds everywhere: the API server multiplies them with the cost of a rule, and
//! refuses the whole definition when the product is too large.
//!
//! That is also why a Store's name is compared by prefix, and why there are at most 1,023 split keys of 1,024
//! characters.
//!
//! To add a field: the struct, its bounds and rules here, and a file in `e2e/manifests/wrong` that breaks
//! each rule. A test asks for one, and evaluates the rules without an API server.

use serde_json::{Value, json};

/// A rule at a place of a definition's schema.
pub(super) struct Rule {
    pub(super) kind: &'static str,
    /// Fields from the root, `.` between them; `[]` is the items of a list; empty: the object.
    pub(super) at: &'static str,
    pub(super) rule: &'static str,
    pub(super) message: &'static str,
    /// The field that the answer names, if it is not the place itself.
    pub(super) field: &'static str,
}

pub(super) const fn rule(
    kind: &'static str,
    at: &'static str,
    rule: &'static str,
    message: &'static str,
) -> Rule {
    Rule { kind, at, rule, message, field: "" }
}

impl Rule {
    pub(super) const fn field(mut self, field: &'static str) -> Self {
        self.field = field;
        self
    }
}

const AP: &str = "AccessPolicy";
const CP: &str = "ControlPlane";
const RT: &str = "Router";
const SC: &str = "StoreCluster";
const ST: &str = "Store";
const TB: &str = "Table";
const TL: &str = "TableLink";
const TM: &str = "TableMigration";
const TN: &str = "Tenant";

// Pods, Services and claims add to the name, and a host name has 63 characters.
const SHORT_NAME: &str =
    "self.metadata.name.size() <= 40 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')";
const SHORT_NAME_MESSAGE: &str = "metadata.name must be 1 to 40 characters from a-z, 0-9 and -, begin with a letter and end with a letter or digit; Pod and Service names are derived from it";
const RESOURCES: &str = "!has(self.requests) || !has(self.limits) || self.requests.all(k, !(k in self.limits) || quantity(string(self.requests[k])).compareTo(quantity(string(self.limits[k]))) <= 0)";
const RESOURCES_MESSAGE: &str =
    "a request must not be greater than its limit; raise the limit or lower the request";
const OUR_LABELS: &str = "self.all(k, !k.startsWith('undb.io/'))";
const OUR_LABELS_MESSAGE: &str =
    "labels that begin with undb.io/ are reserved for the operator; use another prefix";
const KEPT_REF: &str = "!has(oldSelf.controlPlaneRef) || (has(self.controlPlaneRef) && self.controlPlaneRef.name == oldSelf.controlPlaneRef.name)";
const KEPT_CLASS: &str =
    "has(self.class) == has(oldSelf.class) && (!has(self.class) || self.class == oldSelf.class)";
const KEPT_TIER_MESSAGE: &str = "the log, values and device volumes cannot be added, removed or given another StorageClass; create another StoreCluster";
// The other rules about a volume's size skip a value that this rule refuses. They would fail with their own messages.
const IS_SIZE: &str = "isQuantity(string(self.size))";
const IS_SIZE_MESSAGE: &str = "this is not a size; write it without a B, as in 10Gi or 10G";
const TIER_SIZE: &str =
    "!isQuantity(string(self.size)) || quantity(string(self.size)).compareTo(quantity('256Mi')) >= 0";
const TIER_SIZE_MESSAGE: &str = "this volume is too small for a store; use 256Mi or more";

pub(super) const RULES: &[Rule] = &[
    rule(CP, "", SHORT_NAME, SHORT_NAME_MESSAGE),
    rule(CP, "spec.metadata.replicas", "self in [1, 3, 5]", "the number of metadata members must be 1, 3 or 5 (an even number tolerates no more failures than the odd number below it)"),
    rule(CP, "spec.metadata.storage", IS_SIZE, IS_SIZE_MESSAGE).field(".size"),
    rule(CP, "spec.metadata.storage", "!isQuantity(string(self.size)) || quantity(string(self.size)).compareTo(quantity('64Mi')) >= 0", "the volume is too small for metadata; use 64Mi or more").field(".size"),
    rule(CP, "spec.metadata.storage", KEPT_CLASS, "the StorageClass cannot be changed, because members keep their volumes").field(".class"),
    rule(CP, "spec.metadata", "has(self.encryption) == has(oldSelf.encryption)", "metadata encryption cannot be enabled or disabled after creation; create another ControlPlane and restore a backup there").field(".encryption"),
    rule(CP, "spec.tls.enabled", "self == oldSelf", "TLS cannot be enabled or disabled after creation, because old and new processes could not communicate; create another ControlPlane"),
    rule(CP, "spec.tuning", "(has(self.disconnectedSeconds) ? self.disconnectedSeconds : 20) < (has(self.downSeconds) ? self.downSeconds : 1800)", "downSeconds (default 1800) must be greater than disconnectedSeconds (default 20)").field(".downSeconds"),
    rule(CP, "spec.metadata.resources", RESOURCES, RESOURCES_MESSAGE),
    rule(CP, "spec.control.resources", RESOURCES, RESOURCES_MESSAGE),
    rule(CP, "spec.access.resources", RESOURCES, RESOURCES_MESSAGE),
    rule(CP, "spec.podTemplate.metadata.labels", OUR_LABELS, OUR_LABELS_MESSAGE),
    //
    rule(RT, "", SHORT_NAME, SHORT_NAME_MESSAGE),
    rule(RT, "spec", KEPT_REF, "a Router cannot move to another ControlPlane; create another Router").field(".controlPlaneRef"),
    rule(RT, "spec.proxy.tables", "self.all(t, t == '*' || t.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'))", "each entry must be a Table name: a-z, 0-9 and -, with a letter or digit at both ends"),
    rule(RT, "spec.routing.resources", RESOURCES, RESOURCES_MESSAGE),
    rule(RT, "spec.proxy.resources", RESOURCES, RESOURCES_MESSAGE),
    rule(RT, "spec.graph.tables", "self.all(t, t.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'))", "each entry must be a Table name: a-z, 0-9 and -, with a letter or digit at both ends"),
    rule(RT, "spec.graph.resources", RESOURCES, RESOURCES_MESSAGE),
    rule(RT, "spec.podTemplate.metadata.labels", OUR_LABELS, OUR_LABELS_MESSAGE),
    rule(RT, "spec", "has(self.tenants) == has(oldSelf.tenants)", "the tenants field cannot be added or removed after creation; create another Router").field(".tenants"),
    rule(RT, "spec", "!has(self.limits) || has(self.tenants)", "limits requires tenants; list this Router's tenants, or remove limits").field(".limits"),
    rule(RT, "spec", "!has(self.graceSeconds) || has(self.tenants)", "graceSeconds requires tenants; for tenants that no Router lists, set it in the RouterGroup named default with undb apply").field(".graceSeconds"),
    rule(RT, "", "self.metadata.name != 'default' || !has(self.spec.tenants)", "the name default is reserved for the group of tenants that no Router lists; give a Router with tenants another name"),
    //
    rule(TN, "", "self.metadata.name.size() <= 63 && self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')", "metadata.name must be 1 to 63 characters from a-z, 0-9 and -, with a letter or digit at both ends"),
    rule(TN, "spec", KEPT_REF, "a Tenant cannot move to another ControlPlane; create another Tenant there").field(".controlPlaneRef"),
    rule(TN, "spec.defaultQuota", "!has(self.bytes) || quantity(string(self.bytes)).compareTo(quantity('1')) >= 0", "0 would reject every write; omit the field for no limit").field(".bytes"),
    rule(TN, "spec.defaultQuota", "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0", "0 would reject every request; omit the field for no limit").field(".bytesPerSecond"),
    rule(TN, "spec.defaultQuota", "!has(self.softBytes) || !has(self.bytes) || quantity(string(self.softBytes)).compareTo(quantity(string(self.bytes))) <= 0", "softBytes must not exceed bytes, or the warning would come after writes are rejected").field(".softBytes"),
    //
    rule(AP, "", "self.metadata.name.size() <= 56 && self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')", "metadata.name must be 1 to 56 characters from a-z, 0-9 and -, with a letter or digit at both ends; a user name is derived from it"),
    rule(AP, "spec", KEPT_REF, "an AccessPolicy cannot move to another ControlPlane; create another AccessPolicy").field(".controlPlaneRef"),
    rule(AP, "spec.tenant", "self == oldSelf", "the tenant of a policy cannot be changed; create another AccessPolicy"),
    rule(AP, "spec", "has(self.subjects) || has(self.secretName)", "the policy grants access to nobody; set subjects or secretName").field(".subjects"),
    rule(AP, "spec", "!has(oldSelf.secretName) || (has(self.secretName) && self.secretName == oldSelf.secretName)", "secretName cannot be changed or removed once set; create another AccessPolicy and delete this one").field(".secretName"),
    rule(AP, "spec.subjects[]", "(has(self.user) ? 1 : 0) + (has(self.certificate) ? 1 : 0) + (has(self.serviceAccount) ? 1 : 0) == 1", "set exactly one of user, certificate, serviceAccount"),
    rule(AP, "spec.rules[]", "self.role == 'admin' || has(self.prefixes) != (has(self.allKeys) && self.allKeys)", undb_spec::WHICH_KEYS).field(".prefixes"),
    rule(AP, "spec.rules[]", "self.role != 'admin' || !has(self.prefixes)", "the admin role cannot be limited to key prefixes; use role: write, or remove prefixes").field(".prefixes"),
    //
    rule(SC, "", SHORT_NAME, SHORT_NAME_MESSAGE),
    rule(SC, "spec", KEPT_REF, "stores cannot move to another ControlPlane, because their data belongs to this one; create another StoreCluster").field(".controlPlaneRef"),
    rule(SC, "spec.engine.type", "self == oldSelf", "the engine cannot be changed; create another StoreCluster and move the tables there"),
    rule(SC, "spec.engine", "!has(self.memory) || quantity(string(self.memory)).compareTo(quantity('16Mi')) >= 0", "this is too little memory for a store to run; use 16Mi or more").field(".memory"),
    rule(SC, "spec.engine", "!has(self.diskBytesPerSecond) || quantity(string(self.diskBytesPerSecond)).compareTo(quantity('8Mi')) >= 0", "this rate is too slow to write a large value in time; use 8Mi or more").field(".diskBytesPerSecond"),
    // The API server rounds the schema's minimum down when it checks a whole number, so the bounds alone would accept 1.
    rule(SC, "spec.engine", "!has(self.spaceAmplificationMax) || (double(self.spaceAmplificationMax) >= 1.3 && double(self.spaceAmplificationMax) <= 3.0)", "use a factor from 1.3 to 3").field(".spaceAmplificationMax"),
    rule(SC, "spec.engine.separation", "quantity(string(self.threshold)).compareTo(quantity('1Mi')) <= 0", "the threshold is too large; use at most 1Mi, or engine type lsm to keep every value in the index").field(".threshold"),
    rule(SC, "spec.storage", IS_SIZE, IS_SIZE_MESSAGE).field(".size"),
    rule(SC, "spec.storage", "!isQuantity(string(self.size)) || quantity(string(self.size)).compareTo(quantity('256Mi')) >= 0", "the volume is too small for a log of several segments; use 256Mi or more").field(".size"),
    rule(SC, "spec.storage", KEPT_CLASS, "the StorageClass cannot be changed, because stores keep their volumes; create another StoreCluster").field(".class"),
    rule(SC, "spec.storage", "has(self.log) == has(oldSelf.log) && has(self.values) == has(oldSelf.values)", KEPT_TIER_MESSAGE),
    rule(SC, "spec.storage.log", KEPT_CLASS, KEPT_TIER_MESSAGE),
    rule(SC, "spec.storage.log", IS_SIZE, IS_SIZE_MESSAGE).field(".size"),
    rule(SC, "spec.storage.log", TIER_SIZE, TIER_SIZE_MESSAGE).field(".size"),
    rule(SC, "spec.storage.values", KEPT_CLASS, KEPT_TIER_MESSAGE),
    rule(SC, "spec.storage.values", IS_SIZE, IS_SIZE_MESSAGE).field(".size"),
    rule(SC, "spec.storage.values", TIER_SIZE, TIER_SIZE_MESSAGE).field(".size"),
    rule(SC, "spec.storage.device", KEPT_CLASS, KEPT_TIER_MESSAGE),
    rule(SC, "spec.storage.device", IS_SIZE, IS_SIZE_MESSAGE).field(".size"),
    rule(SC, "spec.storage.device", TIER_SIZE, TIER_SIZE_MESSAGE).field(".size"),
    rule(SC, "spec", "(self.engine.type == 'device') == has(self.storage.device)", "engine type device and storage.device require each other; set both or neither").field(".storage.device"),
    rule(SC, "spec.storage", "!has(self.device) || (!has(self.log) && !has(self.values))", "a device also holds the log and values; remove storage.log and storage.values"),
    rule(SC, "spec.storage.cache", IS_SIZE, IS_SIZE_MESSAGE).field(".size"),
    rule(SC, "spec.storage.cache", "!isQuantity(string(self.size)) || quantity(string(self.size)).compareTo(quantity('16Mi')) >= 0", "the cache is too small; use 16Mi or more").field(".size"),
    rule(SC, "spec", "!has(self.storage.cache) || !has(self.storage.cache.inMemory) || !self.storage.cache.inMemory || !isQuantity(string(self.storage.cache.size)) || !has(self.resources) || !has(self.resources.limits) || !('memory' in self.resources.limits) || quantity(string(self.storage.cache.size)).add(quantity(string(self.storage.cache.size))).compareTo(quantity(string(self.resources.limits['memory']))) <= 0", "an in-memory cache counts toward the container's memory limit; use at most half of the limit").field(".storage.cache.size"),
    rule(SC, "spec", "!has(self.engine.memory) || !has(self.resources) || !has(self.resources.limits) || !('memory' in self.resources.limits) || quantity(string(self.engine.memory)).isLessThan(quantity(string(self.resources.limits['memory'])))", "engine.memory must be less than the container's memory limit, or the store is OOM-killed; leave about half of the limit for connections and the log").field(".engine.memory"),
    rule(SC, "spec", "has(self.encryption) == has(oldSelf.encryption)", "encryption cannot be enabled or disabled after creation; create another StoreCluster and move the tables there").field(".encryption"),
    rule(SC, "spec", "!has(self.encryption) || self.engine.type != 'sled'", "engine type sled does not support encryption; use another engine").field(".engine.type"),
    rule(SC, "spec.resources", RESOURCES, RESOURCES_MESSAGE),
    rule(SC, "spec.topology.spread", "self.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$')", "must be a node label key, for example topology.kubernetes.io/zone or kubernetes.io/hostname"),
    rule(SC, "spec.updateStrategy.maxUnavailable", "string(self).matches('^([1-9][0-9]{0,5}|([1-9][0-9]?|100)%)$')", "use a number of stores (1 or more) or a percentage (1% to 100%)"),
    rule(SC, "spec.podTemplate.metadata.labels", OUR_LABELS, OUR_LABELS_MESSAGE),
    //
    rule(ST, "", "self.metadata.name.startsWith(self.spec.storeCluster + '-') && self.metadata.name.matches('-(0|[1-9][0-9]*)$')", "the operator creates Stores and names them <storeCluster>-<ordinal>; to add a store, raise replicas of the StoreCluster"),
    rule(ST, "spec.storeCluster", "self == oldSelf", "a Store cannot move to another StoreCluster; only offline may be changed"),
    rule(ST, "spec.ordinal", "self == oldSelf", "the ordinal of a Store is fixed; only offline may be changed"),
    rule(ST, "spec.replicas", "self == 1", "a Store always has one Pod; change replicas of its StoreCluster instead"),
    //
    rule(TB, "", "self.metadata.name.size() <= 63 && self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')", "metadata.name must be 1 to 63 characters from a-z, 0-9 and -, with a letter or digit at both ends"),
    rule(TB, "spec", KEPT_REF, "a Table cannot move to another ControlPlane; create another Table and import into it").field(".controlPlaneRef"),
    // `namespace` is a reserved word in CEL, so the API server escapes the field's name.
    rule(TB, "spec", "(has(self.controlPlaneRef) && has(self.controlPlaneRef.__namespace__)) ? (has(oldSelf.controlPlaneRef) && has(oldSelf.controlPlaneRef.__namespace__) && self.controlPlaneRef.__namespace__ == oldSelf.controlPlaneRef.__namespace__) : !(has(oldSelf.controlPlaneRef) && has(oldSelf.controlPlaneRef.__namespace__))", "the database's namespace cannot be changed; create another Table").field(".controlPlaneRef.namespace"),
    rule(TB, "spec.storeCluster", "self.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')", "must be a StoreCluster name: 1 to 40 characters from a-z, 0-9 and -"),
    rule(TB, "spec.replication.factor", "self in [1, 3, 5, 7]", "use 1, 3, 5 or 7 (an even number tolerates no more failures than the odd number below it)"),
    rule(TB, "spec.replication", "!has(self.minAvailable) || ((self.minAvailable >= 1 || self.factor == 1) && self.minAvailable <= self.factor)", "use a value from 1 to factor, or omit the field for a majority").field(".minAvailable"),
    rule(TB, "spec.partitioning", "self.type == oldSelf.type && (has(self.splitKeys) ? self.splitKeys : []) == (has(oldSelf.splitKeys) ? oldSelf.splitKeys : []) && (!has(self.shards) || !has(oldSelf.shards) || self.shards == oldSelf.shards)", "the partitioning of a Table cannot be changed; create another Table and import into it"),
    rule(TB, "spec.partitioning", "self.type != 'hash' || !has(self.splitKeys) || self.splitKeys.size() == 0", "splitKeys applies only to range partitioning; set shards, or type: range").field(".splitKeys"),
    rule(TB, "spec.partitioning", "self.type != 'range' || !has(self.shards)", "shards applies only to hash partitioning; set splitKeys, or type: hash").field(".shards"),
    rule(TB, "spec.partitioning.splitKeys", "self.isSorted()", "the keys are not in byte order; sort them"),
    rule(TB, "spec.literalKeys", "self == oldSelf", "the naming of a Table's keys cannot be changed; create another Table and import into it"),
    rule(TB, "spec.quota", "!has(self.bytes) || quantity(string(self.bytes)).compareTo(quantity('1')) >= 0", "0 would reject every write; omit the field for no limit").field(".bytes"),
    rule(TB, "spec.quota", "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0", "0 would reject every request; omit the field for no limit").field(".bytesPerSecond"),
    rule(TB, "spec.quota", "!has(self.softBytes) || !has(self.bytes) || quantity(string(self.softBytes)).compareTo(quantity(string(self.bytes))) <= 0", "softBytes must not exceed bytes, or the warning would come after writes are rejected").field(".softBytes"),
    //
    rule(TL, "", "self.metadata.name.size() <= 63 && self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')", "metadata.name must be 1 to 63 characters from a-z, 0-9 and -, with a letter or digit at both ends"),
    rule(TL, "spec", "self.table == oldSelf.table && self.site == oldSelf.site && self.mode == oldSelf.mode", "table, site and mode cannot be changed; delete the TableLink and apply a new one"),
    rule(TL, "spec", "self.sites.exists(s, s.name == self.site) && self.sites.exists(s, s.name == self.primary.site)", "site and primary.site must be names in sites"),
    rule(TL, "spec.sites", "self.all(a, self.exists_one(b, b.id == a.id) && self.exists_one(b, b.name == a.name))", "each site needs a name and an id of its own"),
    //
    rule(TM, "", "self.metadata.name.size() <= 63 && self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')", "metadata.name must be 1 to 63 characters from a-z, 0-9 and -, with a letter or digit at both ends"),
    rule(TM, "spec", "self.table == oldSelf.table && self.to == oldSelf.to && (has(self.replicationFactor) ? self.replicationFactor : 0) == (has(oldSelf.replicationFactor) ? oldSelf.replicationFactor : 0)", "table, to and replicationFactor cannot be changed; apply a new TableMigration with a different name"),
    rule(TM, "spec", "!has(oldSelf.cancel) || !oldSelf.cancel || (has(self.cancel) && self.cancel)", "a cancellation cannot be undone; apply a new TableMigration with a different name").field(".cancel"),
    rule(TM, "spec.replicationFactor", "self in [1, 3, 5, 7]", "use 1, 3, 5 or 7 (an even number tolerates no more failures than the odd number below it)"),
    rule(TM, "spec", "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0", "0 would move nothing; omit the field for no limit, or set paused: true").field(".bytesPerSecond"),
    rule(TM, "spec.window", "self.matches('^([01][0-9]|2[0-3]):[0-5][0-9]-([01][0-9]|2[0-3]):[0-5][0-9]$') && self.split('-')[0] != self.split('-')[1]", "use two different times of day in UTC, for example 22:00-06:00"),
];

/// Bounds, and defaults that hold on Kubernetes only: kind (empty: all that have the place), place, what
/// to put there.
pub(super) fn bounds() -> Vec<(&'static str, &'static str, Value)> {
    let image = json!({"minLength": 1, "maxLength": 512, "pattern": r"^[^\s]+$"});
    let name = json!({"minLength": 1, "maxLength": 40});
    let class = json!({"minLength": 1, "maxLength": 253});
    let labels = json!({"maxProperties": 64});
    let texts = json!({"maxLength": 63});
    let mut all = vec![
        (CP, "spec.databaseImage", image.clone()),
        (CP, "spec.finalizedImage", image.clone()),
        ("", "spec.image", image),
        ("", "spec.controlPlaneRef.name", name.clone()),
        ("", "spec.podTemplate.metadata.labels", labels.clone()),
        ("", "spec.podTemplate.metadata.annotations", labels.clone()),
        (CP, "spec.metadata.replicas", json!({"minimum": 1, "maximum": 5})),
        (CP, "spec.control.replicas", json!({"minimum": 1, "maximum": 9})),
        (CP, "spec.access.replicas", json!({"minimum": 1, "maximum": 100})),
        (CP, "spec.metadata.storage.class", class.clone()),
        (CP, "spec.tuning.disconnectedSeconds", json!({"minimum": 2, "maximum": 3600})),
        (CP, "spec.tuning.downSeconds", json!({"minimum": 10, "maximum": 604_800})),
        (CP, "spec.metadata.coldBackup.secretName", json!({"minLength": 1, "maxLength": 253})),
        (CP, "spec.metadata.coldBackup.key", json!({"minLength": 1, "maxLength": 253})),
        (CP, "spec.metadata.encryption.secretName", json!({"minLength": 1, "maxLength": 253})),
        (CP, "status.members", json!({"maxItems": 9})),
        (RT, "spec.routing.replicas", json!({"minimum": 1, "maximum": 100})),
        (RT, "spec.proxy.replicas", json!({"minimum": 0, "maximum": 1000})),
        (RT, "spec.proxy.shutdownDelaySeconds", json!({"minimum": 1, "maximum": 3600})),
        (RT, "spec.proxy.tables", json!({"maxItems": 64, "x-kubernetes-list-type": "atomic"})),
        (RT, "spec.proxy.tables[]", json!({"minLength": 1, "maxLength": 63})),
        (RT, "spec.proxy.serviceAnnotations", labels.clone()),
        (RT, "spec.graph.replicas", json!({"minimum": 0, "maximum": 1000})),
        (RT, "spec.graph.shutdownDelaySeconds", json!({"minimum": 1, "maximum": 3600})),
        (RT, "spec.graph.tables", json!({"maxItems": 64, "x-kubernetes-list-type": "atomic"})),
        (RT, "spec.graph.tables[]", json!({"minLength": 1, "maxLength": 63})),
        (RT, "spec.graph.serviceAnnotations", labels),
        (SC, "spec.storage.size", json!({"default": "10Gi"})),
        (SC, "spec.storage", json!({"default": {"size": "10Gi"}})),
        (SC, "spec.storage.log.class", class.clone()),
        (SC, "spec.storage.values.class", class.clone()),
        (SC, "spec.storage.device.class", class.clone()),
        (SC, "spec.storage.cache.class", class.clone()),
        (SC, "spec.storage.class", class),
        (SC, "spec.encryption.secretName", json!({"minLength": 1, "maxLength": 253})),
        (SC, "spec.topology.spread", json!({"minLength": 1, "maxLength": 316})),
        (SC, "status.blockedBy", json!({"maxItems": 10})),
        (SC, "status.activeLeases", json!({"maxItems": 16})),
        (ST, "spec.storeCluster", name.clone()),
        (ST, "spec.templateHash", texts),
        (TL, "spec.table", json!({"minLength": 1, "maxLength": 63})),
        (TL, "spec.site", json!({"minLength": 1, "maxLength": 63})),
        (TL, "spec.primary.site", json!({"minLength": 1, "maxLength": 63})),
        (TL, "spec.primary.epoch", json!({"minimum": 1, "maximum": 1_000_000_000})),
        (TL, "spec.sites", json!({"minItems": 1, "maxItems": 7})),
        (TL, "spec.sites[].name", json!({"minLength": 1, "maxLength": 63})),
        (TL, "spec.sites[].id", json!({"minimum": 1, "maximum": 7})),
        (TM, "spec.table", json!({"minLength": 1, "maxLength": 63})),
        (TM, "spec.to", name.clone()),
        (TM, "spec.window", json!({"maxLength": 32})),
        (
            TB,
            "spec.planning.storeClusters[]",
            json!({"maxLength": 40, "pattern": "^[a-z]([-a-z0-9]*[a-z0-9])?$"}),
        ),
        (TB, "spec.storeCluster", name),
        (TB, "spec.partitioning.splitKeys", json!({"maxItems": 1023, "x-kubernetes-list-type": "set"})),
        (TB, "spec.partitioning.splitKeys[]", json!({"minLength": 1, "maxLength": 1024})),
        (TB, "spec.partitioning.shards", json!({"minimum": 1, "maximum": 1024})),
        (TB, "spec.ttlSeconds", json!({"maximum": 3_155_760_000_u64})),
        (TB, "spec.changes.retentionSeconds", json!({"minimum": 3600, "maximum": 31_536_000})),
        (TB, "spec.quota.requestsPerSecond", json!({"minimum": 1})),
        (TN, "spec.defaultQuota.requestsPerSecond", json!({"minimum": 1})),
    ];
    all.extend(bounds_of_access());
    for place in ["spec.resources", "spec.metadata.resources", "spec.control.resources"].into_iter().chain([
        "spec.access.resources",
        "spec.routing.resources",
        "spec.proxy.resources",
        "spec.graph.resources",
    ]) {
        all.push(("", place, json!({"maxProperties": 8})));
    }
    all
}

/// As patterns, which cost nothing: a rule over lists in lists would be too dear.
fn bounds_of_access() -> Vec<(&'static str, &'static str, Value)> {
    let name = json!({"maxLength": 63, "pattern": "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"});
    let tables = json!({"minLength": 1, "maxLength": 64, "pattern": r"^[-a-z0-9]*\*?$"});
    let list = json!({"minItems": 1, "maxItems": 64});
    vec![
        (RT, "spec.tenants", json!({"minItems": 1, "maxItems": 10_000, "x-kubernetes-list-type": "set"})),
        (RT, "spec.tenants[]", name.clone()),
        (TB, "spec.controlPlaneRef.namespace", name.clone()),
        (TN, "spec.namespaces", json!({"maxItems": 256, "x-kubernetes-list-type": "set"})),
        (TN, "spec.namespaces[]", name.clone()),
        (TN, "spec.tables", list.clone()),
        (TN, "spec.tables[]", tables.clone()),
        (AP, "spec.tenant", name.clone()),
        (AP, "spec.secretName", json!({"maxLength": 253, "pattern": "^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$"})),
        // The holder of its Secret is one more.
        (AP, "spec.subjects", json!({"minItems": 1, "maxItems": 63})),
        (AP, "spec.subjects[].user", name),
        (AP, "spec.subjects[].certificate", json!({"minLength": 1, "maxLength": 185})),
        (AP, "spec.subjects[].serviceAccount", json!({"maxLength": 187, "pattern": "^[^/]+/[^/]+$"})),
        (AP, "spec.rules", list.clone()),
        (AP, "spec.rules[].tables", list.clone()),
        (AP, "spec.rules[].tables[]", tables),
        (AP, "spec.rules[].prefixes", list),
        (AP, "spec.rules[].prefixes[]", json!({"minLength": 1, "maxLength": 128})),
    ]
}
