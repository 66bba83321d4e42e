//! Reads an object, derives its next version and applies that, without overwriting a concurrent change.

use super::get::{Kind, fetch};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use serde_json::Value;
use undb_proto::v1::ApplyResponse;
use undb_sdk::{Admin, ErrorCode};
use undb_spec::{Change, Object};

/// An attempt is repeated only if another client has changed the object.
const ATTEMPTS_MAX: usize = 100;

/// An object as the cluster had it.
pub(super) struct Current {
    /// It is `None` if the object does not exist.
    pub object: Option<Object>,
    json: String,
    /// It is a link that has been removed. Such a link is still listed, and an apply would set it up again.
    is_removed: bool,
}

impl Current {
    pub async fn read(admin: &Admin, kind: Kind, name: &str) -> Outcome<Self> {
        let mut shown = match fetch(admin, kind, name, "").await {
            // A user who may not read the object may not apply it either, and that refusal has the better message.
            Err(failure) if matches!(failure.exit, Exit::NotFound | Exit::Denied) => Value::Null,
            found => found?.pop().unwrap_or_default(),
        };
        let is_removed = kind == Kind::Links && shown["status"]["phase"] == "Removed";
        let exists = shown.as_object_mut().map(|fields| fields.remove("status")).is_some();
        let json = shown.to_string();
        let object = exists.then(|| undb_spec::parse_stored(&json)).transpose().map_err(Failure::internal)?;
        Ok(Self { object, json, is_removed })
    }

    /// Returns the object, unless it does not exist or is a removed link.
    pub fn live(&self) -> Option<&Object> {
        self.object.as_ref().filter(|_| !self.is_removed)
    }

    /// Applies `wanted`, unless the object has changed since it was read.
    pub async fn replace(
        &self,
        admin: &Admin,
        wanted: &Object,
        dry_run: bool,
    ) -> undb_sdk::Result<ApplyResponse> {
        admin.compare_and_apply(wanted.to_json(), self.json.clone(), dry_run).await
    }
}

/// What an update has done, or would do in a dry run.
pub(super) struct Updated {
    /// It is `created`, `configured` or `unchanged`.
    pub result: String,
    pub warnings: Vec<String>,
    changes: Vec<Change>,
    dry_run: bool,
}

impl Updated {
    /// Prints the result for the object `kind/name`, and one line for each field that changes.
    pub fn print(&self, name: &str) -> Outcome<()> {
        output::line(format!("{name} {}{}", self.result, if self.dry_run { " (dry run)" } else { "" }))?;
        self.changes
            .iter()
            .try_for_each(|change| output::line(format!("  {}", output::one_line(&change.to_string()))))
    }
}

/// Returns true if an apply may have failed because another client has changed the object.
pub(super) fn is_conflict(error: &undb_sdk::Error) -> bool {
    matches!(error.code(), ErrorCode::Conflict | ErrorCode::AlreadyExists)
}

/// Applies the object that `derive` returns, and calls it again whenever another client was faster.
pub(super) async fn update(
    admin: &Admin,
    kind: Kind,
    name: &str,
    dry_run: bool,
    derive: impl AsyncFn(&Current) -> Outcome<Object>,
) -> Outcome<Updated> {
    let mut current = Current::read(admin, kind, name).await?;
    for _ in 0..ATTEMPTS_MAX {
        let wanted = derive(&current).await?;
        match current.replace(admin, &wanted, dry_run).await {
            Ok(ApplyResponse { result, warnings, .. }) => {
                let changed = current.object.filter(|_| result == "configured");
                let changes = changed.map(|old| undb_spec::differences(&old, &wanted)).unwrap_or_default();
                return Ok(Updated { result, warnings, changes, dry_run });
            }
            Err(error) if is_conflict(&error) => {
                let latest = Current::read(admin, kind, name).await?;
                if latest.json == current.json {
                    return Err(error.into());
                }
                current = latest;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(Failure::new(Exit::Unavailable, format!("other clients keep changing {name}; try again")))
}
