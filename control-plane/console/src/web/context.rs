//! What one request may see: the collected usage, restricted to the viewer's rights.

use super::live::objects::Table;
use super::live::{Panel, Rights, Viewer};
use super::params::Params;
use super::problem::Problem;
use super::session::Session;
use crate::usage::{Findings, Forecasts, HeatMap, History, Latest, Sample, Subject, TableForecast, Usage};
use std::sync::Arc;
use std::time::Duration;
use undb_proto::v1;

/// A user's rights are trusted for this long, unless the control plane is down.
const RIGHTS_VALID_FOR: Duration = Duration::from_secs(60);
const POINTS_MAX: usize = 180;

pub(super) struct Context {
    pub viewer: Arc<Viewer>,
    /// The secret that the viewer's forms must send, if it has logged in with the form.
    pub form_token: Option<String>,
    pub rights: Rights,
    pub params: Params,
    pub now_ms: u64,
    usage: Usage,
    latest: Latest,
    forecasts: Arc<Forecasts>,
}

/// The data of the whole cluster. Only an administrator's [`Context`] returns it.
pub(super) struct Cluster<'a> {
    pub status: &'a Panel<v1::StatusResponse>,
    pub sample: Option<&'a Sample>,
    pub forecasts: &'a Forecasts,
    /// From the status or the last sample, whichever is newer.
    pub stores: &'a [v1::StoreStatus],
}

impl Context {
    pub async fn new(session: Session, usage: &Usage, params: Params) -> Result<Self, Problem> {
        let Session { viewer, form_token } = session;
        let shards = usage.latest().sample.map(|sample| sample.tables.iter().map(|t| t.shards).sum());
        viewer.set_cluster_size(shards.unwrap_or(0));
        let rights = viewer.rights().await?;
        let latest = usage.latest();
        // The sampler still gets new data, so this may be no outage, and the rights may have been revoked.
        if let Rights::User(tables) = &rights
            && tables.age > RIGHTS_VALID_FOR
            && latest.error.is_none()
        {
            let cause = tables.failure.as_ref().map_or("", |failure| &failure.message);
            return Err(Problem::unavailable(format!("Your permissions cannot be confirmed: {cause}.")));
        }
        let (now_ms, forecasts) = (usage.now_ms(), usage.forecasts());
        Ok(Self { viewer, form_token, rights, params, now_ms, usage: usage.clone(), latest, forecasts })
    }

    pub fn is_administrator(&self) -> bool {
        matches!(self.rights, Rights::Administrator(_))
    }

    pub fn cluster(&self) -> Result<Cluster<'_>, Problem> {
        let Rights::Administrator(status) = &self.rights else {
            return Err(Problem::forbidden("Only cluster administrators may see this page."));
        };
        let sample = self.latest.sample.as_deref();
        let stores = match (status.value.as_deref(), sample) {
            (Some(live), _) if status.failure.is_none() || status.age <= self.latest.age => &live.stores[..],
            (_, Some(sample)) => &sample.stores[..],
            (Some(live), None) => &live.stores[..],
            (None, None) => &[],
        };
        Ok(Cluster { status, sample, forecasts: &self.forecasts, stores })
    }

    /// Returns the planner's latest findings, which only administrators may see.
    pub fn findings(&self) -> Result<Findings, Problem> {
        self.cluster().map(|_| self.usage.findings())
    }

    fn may_see(&self, table_id: u64) -> bool {
        match &self.rights {
            Rights::Administrator(_) => true,
            Rights::User(tables) => tables.value.as_ref().is_some_and(|all| all.contains_key(&table_id)),
        }
    }

    /// Returns the viewer's tables in the last sample.
    pub fn tables(&self) -> impl Iterator<Item = &v1::TableUsage> {
        let all = self.latest.sample.iter().flat_map(|sample| &sample.tables);
        all.filter(|table| self.may_see(table.table_id))
    }

    /// Returns a table of the last sample. The error does not reveal whether another tenant has such a table.
    pub fn table(&self, name: &str) -> Result<&v1::TableUsage, Problem> {
        self.tables().find(|table| table.name == name).ok_or_else(no_table)
    }

    /// Returns the current state of a table, which may be too new for the last sample.
    pub async fn live_table(&self, name: &str) -> Result<Panel<Table>, Problem> {
        match &self.rights {
            Rights::Administrator(_) => self.viewer.table(name).await.or_not_found(no_table),
            Rights::User(tables) => {
                let mut all = tables.value.iter().flat_map(|all| all.values());
                let table = all.find(|table| table.metadata.name == name).ok_or_else(no_table)?;
                Ok(tables.with_value(table.clone()))
            }
        }
    }

    pub fn table_forecast(&self, table_id: u64) -> Option<&TableForecast> {
        self.forecasts.table(table_id).filter(|_| self.may_see(table_id))
    }

    /// Returns the last `span_ms` of a subject's history, if the viewer may see it.
    pub async fn history(&self, subject: Subject, span_ms: u64) -> Result<History, Problem> {
        match &subject {
            Subject::Table(id) => self.may_see(*id).then_some(()).ok_or_else(no_table)?,
            Subject::Store(_) | Subject::StoreCluster(_) => self.cluster().map(drop)?,
        }
        let from_ms = self.now_ms.saturating_sub(span_ms);
        let mut history = self.usage.history(&subject, from_ms, self.now_ms, POINTS_MAX).await;
        history.error = history.error.take().map(|error| self.cause(&error));
        Ok(history)
    }

    pub async fn heat(&self, table_id: u64, span_ms: u64, columns_max: usize) -> Result<HeatMap, Problem> {
        self.may_see(table_id).then_some(()).ok_or_else(no_table)?;
        let from_ms = self.now_ms.saturating_sub(span_ms);
        let mut heat = self.usage.heat(table_id, from_ms, self.now_ms, columns_max).await;
        heat.error = heat.error.take().map(|error| self.cause(&error));
        Ok(heat)
    }

    /// Returns the age of the last sample, if there is one.
    pub fn sample_age(&self) -> Option<Duration> {
        self.latest.sample.as_ref().map(|_| self.latest.age)
    }

    pub fn sample_error(&self) -> Option<String> {
        self.latest.error.as_deref().map(|error| self.cause(error))
    }

    pub fn history_error(&self) -> Option<&str> {
        self.latest.history_error.as_deref().filter(|_| self.is_administrator())
    }

    /// The planner's own errors can name stores and tables, so users do not get their text.
    fn cause(&self, error: &str) -> String {
        if self.is_administrator() { error } else { "a cluster administrator can see the cause" }.to_owned()
    }
}

fn no_table() -> Problem {
    Problem::not_found(
        "No table that you may see has this name. A deleted table is no longer shown, and a new table appears \
         after the next sample.",
    )
}
