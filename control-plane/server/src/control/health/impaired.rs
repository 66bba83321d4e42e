//! The problems of stores that run, but whose disk or links are damaged. It is pure.

use super::problem::{Cause, some_of};
use std::collections::BTreeSet;
use undb_meta::plan::View;
use undb_proto::v1::{self, DiskTrouble};

pub(in crate::control) const RUNBOOK: &str = "see docs/operate/runbooks/broken-link-or-hung-disk.md";

/// Returns one problem for each troubled disk, and one for the broken links of each store.
pub(in crate::control) fn problems(view: &View<'_>) -> Vec<v1::HealthProblem> {
    let (links, mut problems) = (view.broken_links(), Vec::new());
    for store in view.part() {
        let id = store.store_id;
        let line = |what: String| format!("store {id} at {}: {what}; {RUNBOOK}", store.address);
        problems.extend(
            disk_words(view, id).map(|what| Cause::Store.problem(format!("disk of store {id}"), line(what))),
        );
        // Each link is listed once, at the end that has more broken links.
        let rank = |id: u64| (links[&id].len(), std::cmp::Reverse(id));
        let others: BTreeSet<u64> =
            links.get(&id).into_iter().flatten().copied().filter(|other| rank(*other) < rank(id)).collect();
        problems.extend(
            link_words(view, id, &others)
                .map(|what| Cause::Store.problem(format!("links of store {id}"), line(what))),
        );
    }
    problems
}

/// Describes what is wrong with the disk and the links of one store.
pub(in crate::control) fn reasons(view: &View<'_>, store_id: u64) -> impl Iterator<Item = String> {
    let links = view.broken_links().get(&store_id).and_then(|others| link_words(view, store_id, others));
    disk_words(view, store_id).into_iter().chain(links)
}

fn disk_words(view: &View<'_>, store_id: u64) -> Option<String> {
    match view.disk_trouble(store_id) {
        DiskTrouble::None => None,
        DiskTrouble::Slow => Some("DiskSlow: its syncs take far longer than those of other stores".into()),
        DiskTrouble::Stalled => {
            Some("DiskStalled: a write to its disk hangs, so its replicas acknowledge nothing".into())
        }
    }
}

fn link_words(view: &View<'_>, store_id: u64, others: &BTreeSet<u64>) -> Option<String> {
    let unreachable: Vec<u64> =
        view.unreachable_from(store_id).filter(|other| others.contains(other)).collect();
    let callers: Vec<u64> = others
        .iter()
        .copied()
        .filter(|other| view.unreachable_from(*other).any(|to| to == store_id))
        .collect();
    let (outgoing, incoming) = (some_of("store", &unreachable), some_of("store", &callers));
    Some(match (unreachable.is_empty(), callers.is_empty()) {
        (true, true) => return None,
        (false, true) => format!("LinkBroken: it cannot reach {outgoing}"),
        (true, false) => format!("LinkBroken: {incoming} cannot reach it"),
        (false, false) if unreachable == callers => {
            format!("LinkBroken: it and {outgoing} cannot reach each other")
        }
        (false, false) => format!("LinkBroken: it cannot reach {outgoing}, and {incoming} cannot reach it"),
    })
}
