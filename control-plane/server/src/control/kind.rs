//! The kinds of objects that can be asked for.

use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;

/// One of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Tables,
    DeletedTables,
    Stores,
    Shards,
    StoreClusters,
    RouterGroups,
    Tenants,
    AccessPolicies,
    Users,
    Leases,
    Migrations,
    Plans,
    Links,
}

impl Kind {
    /// Singular, plural or short, in any case.
    pub fn parse(text: &str) -> Result<Self, v1::Error> {
        match &text.to_ascii_lowercase()[..] {
            "table" | "tables" | "utb" => Ok(Self::Tables),
            "deletedtable" | "deletedtables" => Ok(Self::DeletedTables),
            "store" | "stores" | "ust" => Ok(Self::Stores),
            "shard" | "shards" => Ok(Self::Shards),
            "storecluster" | "storeclusters" | "usc" => Ok(Self::StoreClusters),
            "routergroup" | "routergroups" => Ok(Self::RouterGroups),
            "tenant" | "tenants" => Ok(Self::Tenants),
            "accesspolicy" | "accesspolicies" | "policy" | "policies" => Ok(Self::AccessPolicies),
            "user" | "users" => Ok(Self::Users),
            "lease" | "leases" | "disruptionlease" | "disruptionleases" => Ok(Self::Leases),
            "migration" | "migrations" | "tablemigration" | "tablemigrations" => Ok(Self::Migrations),
            "plan" | "plans" | "upl" => Ok(Self::Plans),
            "link" | "links" | "tablelink" | "tablelinks" | "utl" => Ok(Self::Links),
            _ => {
                let message = format!(
                    "unknown kind `{text}`; ask for tables, deletedtables, stores, shards, storeclusters, leases, \
                     migrations, links, plans, routergroups, tenants, accesspolicies or users"
                );
                Err(wire_error(ErrorCode::InvalidArgument, message))
            }
        }
    }
}
