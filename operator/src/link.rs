//! TableLink: kept equal in the control plane, whose link processes do the work, and removed there before it goes here.

use crate::conditions::{self, Condition};
use crate::ctx::{Ctx, Settings};
use crate::declared::{self, LINKS};
use crate::driver::{Acted, Event, Reconcile, Reported, Seen, Subject, Watched};
use crate::error::Result;
use crate::finalizer::{self, Fate, Finalized};
use crate::scope::Scope;
use kube::ResourceExt;
use serde_json::Value;
use std::time::Duration;
use undb_crd::{TableLink, TableLinkStatus};
use undb_spec::{ControlPlaneRef, LinkProgress, Manifest, Object, TableLinkSpec};

/// The controller of TableLinks.
pub struct Links;

impl Finalized for TableLink {
    const FINALIZER: &'static str = "undb.io/table-link";
}

impl Reconcile for Links {
    type Kind = TableLink;
    type Status = TableLinkStatus;
    /// The object for the control plane, as JSON.
    type Desired = String;
    type Observed = Fate;
    type Plan = Fate;
    type Done = LinkProgress;

    const CONCURRENCY: u16 = 8;
    const BUSY: Duration = Duration::from_secs(2);
    /// A switchover that began at another site shows within this time.
    const IDLE: Duration = Duration::from_secs(15);
    const KNOWN_BY_CONTROL_PLANE: &'static [&'static str] = &["Ready", "Primary"];

    fn watch(controller: Watched<TableLink>, scope: &Scope) -> Watched<TableLink> {
        finalizer::watch(controller, scope)
    }

    fn control_plane_ref(link: &TableLink) -> Option<Option<&ControlPlaneRef>> {
        Some(link.spec.control_plane_ref.as_ref())
    }

    fn outlives_deletion(link: &TableLink) -> bool {
        finalizer::is_held(link)
    }

    fn resolve(subject: &Subject<TableLink>, _: &Settings) -> Result<String> {
        let spec = TableLinkSpec { control_plane_ref: None, ..subject.object.spec.clone() };
        let mut object = Manifest::new(undb_spec::TableLink::KIND, &subject.name, spec);
        object.newer = declared::handed_on(subject.newer.clone());
        Ok(Object::TableLink(object).to_json())
    }

    async fn observe(ctx: &Ctx, subject: &Subject<TableLink>, _: &String) -> Result<Fate> {
        finalizer::fate(ctx, subject).await
    }

    fn plan(seen: &Seen<'_, Self>) -> Result<Fate> {
        Ok(*seen.observed)
    }

    async fn act(ctx: &Ctx, seen: &Seen<'_, Self>, fate: &Fate) -> Result<Acted<LinkProgress>> {
        let Subject { object: link, namespace, name, .. } = seen.subject;
        if *fate == (Fate::Keep { hold: true }) {
            finalizer::hold(ctx, link).await?;
        }
        if *fate != Fate::LetGo {
            let control = ctx.control.connect(namespace, &seen.subject.control_plane()?.name_any()).await?;
            if *fate != Fate::Delete {
                let mut shown = declared::shown(control.as_ref(), LINKS, name).await?;
                if !declared::is_same(seen.desired, shown.as_ref())
                    || progress(shown.as_ref()).phase == "Removed"
                {
                    declared::apply(
                        ctx,
                        control.as_ref(),
                        link,
                        seen.desired,
                        shown.as_ref().map(|shown| &shown["spec"]),
                    )
                    .await?;
                    shown = declared::shown(control.as_ref(), LINKS, name).await?;
                }
                return Ok(Acted::new(progress(shown.as_ref())));
            }
            declared::withdraw(control.as_ref(), LINKS, name).await?;
        }
        finalizer::let_go(ctx, link).await?;
        Ok(Acted { is_gone: true, ..Acted::new(LinkProgress::default()) })
    }

    fn status(seen: &Seen<'_, Self>, _: &Fate, acted: &Acted<LinkProgress>, status: &mut TableLinkStatus) {
        let progress = &acted.done;
        let phase = if progress.phase.is_empty() { "Pending" } else { &progress.phase };
        let is_stalled = matches!(phase, "NeedsRepair" | "ClockAhead");
        let is_under_way = !(progress.ready || is_stalled || phase == "Paused");
        let primary = format!("site {} is the primary of epoch {}", progress.primary, progress.epoch);
        let conditions = [
            Condition::new("Ready", progress.ready, phase, progress.reason.clone()),
            Condition::new("Primary", progress.role == "Primary", phase, primary),
            Condition::new("Reconciling", is_under_way, phase, progress.reason.clone()),
            match is_stalled {
                true => Condition::new("Stalled", true, phase, progress.reason.clone()),
                false => Condition::new("Stalled", false, "NotStalled", ""),
            },
        ];
        status.set_conditions(conditions, seen.subject.object.metadata.generation, seen.now_ms);
        status.progress = Some(progress.clone());
    }

    fn is_settled(_: &Seen<'_, Self>, _: &Fate, _: &Acted<LinkProgress>, status: &TableLinkStatus) -> bool {
        !conditions::is_true(&status.conditions, "Reconciling")
    }

    fn events(seen: &Seen<'_, Self>, status: &TableLinkStatus) -> Vec<Event> {
        let before = seen.subject.object.status.as_ref();
        let primary = |status: &TableLinkStatus| {
            status.progress.as_ref().map(|progress| (progress.primary.clone(), progress.epoch))
        };
        let switched = before.and_then(primary).zip(primary(status)).filter(|(before, now)| before != now);
        let switched = switched.map(|(_, (site, epoch))| {
            Event::normal("PrimaryChanged", format!("site {site} is the primary of epoch {epoch}"))
        });
        switched.into_iter().chain(Event::stalled(before, status)).collect()
    }
}

fn progress(shown: Option<&Value>) -> LinkProgress {
    shown.and_then(|object| serde_json::from_value(object["status"].clone()).ok()).unwrap_or_default()
}
