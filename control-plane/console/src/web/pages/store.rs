//! One store: its state and history, and whether it may stop now.

use super::stores::{self, StoreRow, StoreTotals};
use super::{Page, requests};
use crate::usage::{History, Metric, Subject};
use crate::web::charts::TimeRange;
use crate::web::charts::line::{self, Chart};
use crate::web::context::Context;
use crate::web::live::Panel;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::parts::{
    Badge, Tone, card, card_with, commands, explanation, fact, live, notice, tile,
};
use crate::web::view::text::{clip, message, shard_link, store_cluster_link, table_link};
use crate::web::view::units::{UNKNOWN, Unit, counted, duration, exact};
use maud::{Markup, html};
use serde_json::{Value, json};
use std::time::Duration;
use undb_proto::v1;

pub(super) async fn page(context: &Context, id: u64) -> Result<Page, Problem> {
    let cluster = context.cluster()?;
    context.params.check(&["range"])?;
    let range = TimeRange::of_history(&context.params)?;
    let row = stores::rows(&cluster).into_iter().find(|row| row.id == id);
    let row =
        row.ok_or_else(|| Problem::not_found(format!("There is no store {id}, or it has been removed.")))?;
    let (by_store, gate, explained, history) = tokio::join!(
        context.viewer.store_requests(),
        context.viewer.may_stop(id),
        context.viewer.explain("store", id.to_string()),
        context.history(Subject::Store(id), range.span_ms),
    );
    let charts = line::grid(&charts(&history?));
    let controls =
        html! { div.controls { a.button href={ "/shards?store=" (id) } { "Shards" } (range.switch) } };
    let html = html! {
        (heading(Some(("/stores", "Stores")), html! { "Store " (id) (row.state) }, controls))
        @if !row.is_up {
            (notice(Tone::Bad, html! {
                b { "No heartbeat for " (duration(Duration::from_millis(row.silent_ms))) ". " }
                "Check the process at " (clip(row.address, 200)) "."
            }))
        }
        (tiles(&row))
        @if by_store.failure.is_none() { (requests::tiles(by_store.items().iter().filter(|other| other.id() == id), "stores")) }
        div.columns { (may_stop(&gate)) (details(&row)) }
        (charts.html)
        div.columns {
            (explanation(&explained))
            (commands(&[
                ("Place nothing new on it", format!("undb cordon store {id}")),
                ("Move its replicas away", format!("undb drain store {id} --wait")),
                ("End a cordon or a drain", format!("undb uncordon store {id}")),
            ]))
        }
    };
    let json = json!({
        "store": row, "mayStop": gate.json(gate.value.as_deref().map(gate_json).into()), "charts": charts.json,
        "explanation": explained.json(json!(explained.value)),
    });
    Ok(Page { title: format!("Store {id}"), html, json })
}

/// Returns the charts of a store or a StoreCluster.
pub(super) fn charts(history: &History) -> Vec<Chart> {
    vec![
        Chart::new("Requests", Unit::PerSecond).line("Reads and writes", history, Metric::RequestsPerSecond),
        Chart::new("CPU", Unit::Cores).line("Used", history, Metric::CpuCores).limit(
            "Limit",
            history,
            Metric::CpuLimitCores,
        ),
        Chart::new("Disk", Unit::Bytes)
            .line("Used", history, Metric::DiskBytes)
            .line("Live data", history, Metric::LiveBytes)
            .limit("Capacity", history, Metric::CapacityBytes),
        Chart::new("Memory", Unit::Bytes).line("Resident", history, Metric::MemoryBytes),
    ]
}

fn tiles(row: &StoreRow) -> Markup {
    let limit = format!("of {} cores", Unit::Cores.or_unknown(row.cpu_limit_cores));
    html! {
        dl.tiles {
            (tile("Replicas", exact(row.replicas), counted(row.leaders, "leader")))
            (tile("Requests", Unit::PerSecond.of(row.requests_per_second), "reads and writes"))
            (tile("CPU", Unit::Cores.or_unknown(row.cpu_cores), limit))
            (tile("Memory", Unit::Bytes.of(row.memory_bytes), "resident"))
            (StoreTotals::of([row]).disk_tile())
        }
    }
}

fn details(row: &StoreRow) -> Markup {
    card(
        "Details",
        html! {
            dl.facts {
                (fact("Address", clip(row.address, 200)))
                (fact("StoreCluster", store_cluster_link(row.store_cluster, true)))
                (fact("Zone", clip(if row.zone.is_empty() { UNKNOWN } else { row.zone }, 64)))
                (fact("Free disk space", Unit::Bytes.of(row.free_bytes)))
            }
        },
    )
}

/// An old "yes" is no longer a permission, so only a current answer gets a verdict.
fn may_stop(gate: &Panel<v1::DisruptionResponse>) -> Markup {
    let verdict = match gate.value.as_ref().filter(|_| gate.failure.is_none()) {
        Some(answer) if answer.done => Badge(Tone::Good, "Yes"),
        Some(_) => Badge(Tone::Bad, "No"),
        None => Badge(Tone::Warn, "Unknown"),
    };
    card_with(
        "May it stop now?",
        html! { (verdict) },
        live(gate, |answer| {
            html! {
                @if answer.done {
                    p { "The availability gate found that every shard tolerates a restart of this store." }
                    p.muted { "This is a dry run. It reserves nothing, so do not stop two stores on the strength of it." }
                } @else {
                    @if !answer.refusal.is_empty() { p { (message(&answer.refusal)) } }
                    @if answer.blocking_count > 0 {
                        p { (counted(answer.blocking_count.into(), "shard")) " would not tolerate a restart of this store." }
                    }
                    ul.lines {
                        @for shard in answer.blocking.iter().take(3) {
                            li { "Shard " (shard_link(shard.shard_id, &shard.table)) " of " (table_link(&shard.table)) ": " (message(&shard.message)) }
                        }
                    }
                }
            }
        }),
    )
}

fn gate_json(answer: &v1::DisruptionResponse) -> Value {
    let shard = |s: &v1::BlockingShard| json!({"shard": s.shard_id, "table": s.table, "reason": s.reason, "message": s.message});
    json!({
        "allowed": answer.done, "refusal": answer.refusal, "blockingCount": answer.blocking_count,
        "blocking": Vec::from_iter(answer.blocking.iter().map(shard)),
    })
}
