//! Which of the Tables with one name, in different namespaces, manages the table.
//!
//! | The table's label `undb.io/namespace` | The table is managed by |
//! |---|---|
//! | names a namespace | the Table in that namespace |
//! | is absent | the Table in the database's namespace, or else the team's Table whose status has the table's id |
//!
//! A team's table is created with the label. The label is lost if the metadata is rebuilt from the stores, or if an
//! administrator applies the table without it. The team's Table then adds it again.

use super::status::Shown;
use super::team;
use crate::ctx::Ctx;
use crate::driver::Subject;
use crate::error::{Error, Result};
use crate::read;
use undb_crd::Table;
use undb_spec::TEAM_NAMESPACE;

/// Whether this Table may change and delete the table that the control plane shows.
pub(super) async fn is_owner(ctx: &Ctx, subject: &Subject<Table>, shown: &Shown) -> Result<bool> {
    if let Some(namespace) = &shown.team_namespace {
        return Ok(*namespace == subject.namespace);
    }
    if team::namespace_of(&subject.object).is_none() {
        return Ok(true);
    }
    let known_id = subject.object.status.as_ref().and_then(|status| status.table_id);
    if known_id.is_none() || known_id != shown.table_id {
        return Ok(false);
    }
    let of_database = read::untyped::<Table>(ctx, Some(team::database_namespace(subject)));
    Ok(of_database.get_opt(&subject.name).await?.is_none())
}

/// Refuses a Table that is not the owner.
pub(super) async fn check(ctx: &Ctx, subject: &Subject<Table>, shown: &Shown) -> Result<()> {
    if is_owner(ctx, subject, shown).await? {
        return Ok(());
    }
    let owner = match &shown.team_namespace {
        Some(namespace) => format!("belongs to namespace {namespace}"),
        None => "does not belong to this namespace".into(),
    };
    let message = format!(
        "table {} exists and {owner}; choose another name, or ask an administrator to apply the table with \
         `undb apply` and the label {TEAM_NAMESPACE}: {}",
        subject.name, subject.namespace
    );
    Err(Error::TableRefused { reason: "NameInUse", message })
}
