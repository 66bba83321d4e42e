//! One shard: where its replicas are, and what they wait for.

use super::{Page, shards};
use crate::web::context::Context;
use crate::web::live::Panel;
use crate::web::live::objects::{Replica, Shard};
use crate::web::params::encoded;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{Column, List};
use crate::web::view::parts::{Badge, Tone, card, commands, explanation, fact, live, notice};
use crate::web::view::text::{key_range, message, store_cluster_link, store_link, table_link};
use crate::web::view::units::{UNKNOWN, Unit, exact};
use futures::future::OptionFuture;
use maud::{Markup, html};
use serde_json::json;

pub(super) async fn page(context: &Context, id: u64) -> Result<Page, Problem> {
    context.params.check(&["table"])?;
    render(context, id).await
}

pub(super) async fn render(context: &Context, id: u64) -> Result<Page, Problem> {
    let explained = context.is_administrator().then(|| context.viewer.explain("shard", id.to_string()));
    let (panel, explained) = tokio::join!(find(context, id), OptionFuture::from(explained));
    let panel = panel?;
    let shard = panel.value.as_deref();
    let siblings = format!("/shards?table={}", encoded(shard.map_or("", |shard| &shard.spec.table)));
    let title = html! { "Shard " (id) @if let Some(shard) = shard { (shards::state(shard)) } };
    let html = html! {
        (heading(Some((&siblings, "Shards")), title, html! {}))
        (live(&panel, |shard| describe(context, shard)))
        @if let Some(explained) = &explained {
            div.columns {
                (explanation(explained))
                (commands(&[
                    ("Move a replica", format!("undb move replica --shard {id} --from STORE --to STORE")),
                    ("Split it", format!("undb split shard {id}")),
                ]))
            }
        }
    };
    let json = json!({
        "shard": panel.json(json!(shard)), "explanation": explained.map(|panel| panel.json(json!(panel.value))),
    });
    Ok(Page { title: format!("Shard {id}"), html, json })
}

/// A user may not ask for a shard by its id, only for the shards of one of its tables.
async fn find(context: &Context, id: u64) -> Result<Panel<Shard>, Problem> {
    let missing =
        || Problem::not_found(format!("There is no shard {id} that you may see. It may have been merged."));
    if context.is_administrator() {
        return context.viewer.shard(id).await.or_not_found(missing);
    }
    let name = context.params.get("table").ok_or_else(missing)?;
    if context.live_table(name).await?.value.is_some_and(|table| table.status.shards > shards::SHARDS_MAX) {
        return Err(Problem::bad_request(shards::too_many()));
    }
    let all = context.viewer.shards(name).await.or_not_found(missing)?;
    match &all.value {
        Some(list) => {
            Ok(all.with_value(list.iter().find(|shard| shard.id() == id).ok_or_else(missing)?.clone()))
        }
        None => Ok(Panel { value: None, age: all.age, failure: all.failure }),
    }
}

fn describe(context: &Context, shard: &Shard) -> Markup {
    let (status, is_administrator) = (&shard.status, context.is_administrator());
    html! {
        @if !status.reason.is_empty() { (notice(shards::state(shard).0, message(&status.reason))) }
        @if let Some(moving) = &status.r#move {
            (notice(Tone::Info, html! { b { "Moving from store " (moving.from) " to store " (moving.to) ": " } (message(&moving.step)) }))
        }
        (card("Details", html! {
            dl.facts {
                (fact("Table", table_link(&shard.spec.table)))
                (fact("Size", Unit::Bytes.of(status.live_bytes)))
                (fact("Keys", Unit::Count.of(status.live_keys)))
                (fact("Raft term", status.term.map_or_else(|| UNKNOWN.to_owned(), exact)))
            }
            dl { (fact("Key range", key_range(&shard.spec.start, &shard.spec.end, 400))) }
        }))
        (card("Replicas", replicas(shard, is_administrator).top(&status.replicas, usize::MAX).html))
    }
}

fn replicas(shard: &Shard, is_administrator: bool) -> List<'_, Replica> {
    type C<'a> = Column<'a, Replica>;
    let state = |replica: &Replica| match replica.answers {
        false => Badge(Tone::Bad, "Down"),
        true if !replica.fault.is_empty() => Badge(Tone::Bad, "Faulty"),
        true => Badge(Tone::Good, "Up"),
    };
    let role = move |replica: &Replica| {
        if shards::is_leader(shard, replica) { "Leader".into() } else { replica.role.clone() }
    };
    let lag = |replica: &Replica| replica.lag_entries.map_or_else(|| UNKNOWN.to_owned(), exact);
    let mut columns = vec![
        C::id("Store", |replica| replica.store, move |replica| store_link(replica.store, is_administrator)),
        C::state(state),
        C::text("role", "Role", |replica| &replica.role, role),
        C::text(
            "storecluster",
            "StoreCluster",
            |r| &r.store_cluster,
            move |r| store_cluster_link(&r.store_cluster, is_administrator),
        ),
        C::number("replica", "Replica id", |replica| Some(replica.replica as f64), |replica| replica.replica),
        C::number("lag", "Entries behind", |replica| replica.lag_entries.map(|lag| lag as f64), lag),
    ];
    if shard.status.replicas.iter().any(|replica| !replica.fault.is_empty()) {
        columns.push(
            C::text("fault", "Fault", |replica| &replica.fault, |replica| message(&replica.fault)).wrapping(),
        );
    }
    List { noun: "replica", sort: "id", columns }
}
