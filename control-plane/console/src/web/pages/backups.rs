//! The backup schedules that report to the cluster, and the backups that were started lately.

use super::{Page, activity};
use crate::web::context::Context;
use crate::web::live::objects::BackupReport;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List};
use crate::web::view::parts::{Badge, Tone, card, commands, live};
use crate::web::view::text::clip;
use crate::web::view::units::time;
use maud::html;
use serde_json::json;

const STARTED_MAX: usize = 10;
/// How the audit log words the start of a backup.
const BACKUP_ACT: &str = "begin a backup of ";

pub(super) async fn page(context: &Context) -> Result<Page, Problem> {
    context.cluster()?;
    context.params.check(&list::PARAMS)?;
    let (reports, audit) = tokio::join!(context.viewer.backup_reports(), context.viewer.audit());
    let schedules = list().page(&context.params, reports.items())?;
    let acts = audit.items().iter().rev().filter(|entry| entry.what.starts_with(BACKUP_ACT));
    let rows: Vec<_> = acts.map(activity::audit_row).collect();
    let started =
        List { noun: "recent backup", ..activity::audit_list().without("result") }.top(&rows, STARTED_MAX);
    let html = html! {
        (heading(None, html! { "Backups" }, html! {}))
        (card("Schedules", live(&reports, |_| schedules.html)))
        (card("Recently started", live(&audit, |_| started.html)))
        (commands(&[
            ("Report a success at the end of a scheduled job", "undb status backup NAME --fresh-for 26h".into()),
            ("List the backups that can be restored", "undb backup list LOCATION".into()),
        ]))
    };
    let json = json!({"schedules": reports.json(schedules.json), "started": audit.json(started.json)});
    Ok(Page { title: "Backups".into(), html, json })
}

fn state(report: &BackupReport) -> Badge {
    match (report.status.ready, report.status.reason.is_empty(), report.status.succeeded_at_ms) {
        (false, ..) => Badge(Tone::Bad, "Stale"),
        (true, false, _) => Badge(Tone::Warn, "Failed"),
        (true, true, None) => Badge(Tone::Info, "Not run yet"),
        (true, true, Some(_)) => Badge(Tone::Good, "Fresh"),
    }
}

fn list() -> List<'static, BackupReport> {
    type C = Column<'static, BackupReport>;
    let moment = |name, title, at_ms: fn(&BackupReport) -> Option<u64>| {
        let cell = move |report: &BackupReport| {
            at_ms(report).map_or("never".into(), |ms| time(ms, "%Y-%m-%d %H:%M"))
        };
        C::number(name, title, move |report| at_ms(report).map(|ms| ms as f64), cell).left_aligned()
    };
    let columns = vec![
        C::text("name", "Schedule", |report| &report.metadata.name, |report| clip(&report.metadata.name, 64)),
        C::state(state),
        moment("succeeded", "Last success (UTC)", |report| report.status.succeeded_at_ms),
        moment("fresh", "Fresh until (UTC)", |report| Some(report.status.fresh_until_ms)),
        C::text(
            "error",
            "Last error",
            |report| &report.status.reason,
            |report| clip(&report.status.reason, 200),
        )
        .wrapping(),
    ];
    List { noun: "reporting schedule", sort: "state", columns }
}
