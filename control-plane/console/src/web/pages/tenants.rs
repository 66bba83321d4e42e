//! How much of its limits each tenant uses.

use super::Page;
use crate::web::context::Context;
use crate::web::live::objects::Tenant;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List};
use crate::web::view::parts::{commands, fraction, live, meter};
use crate::web::view::text::clip;
use crate::web::view::units::{Unit, exact};
use maud::html;
use serde::Serialize;
use serde_json::json;
use undb_spec::TenantResource;

/// One limit of one tenant.
#[derive(Serialize)]
struct Row {
    tenant: String,
    resource: &'static str,
    used: u64,
    limit: u64,
    #[serde(skip)]
    kind: TenantResource,
}

impl Row {
    fn format(&self, amount: u64) -> String {
        match self.kind {
            TenantResource::Tables | TenantResource::Shards => exact(amount),
            TenantResource::Bytes => Unit::Bytes.of(amount),
            TenantResource::RequestsPerSecond => Unit::PerSecond.of(amount),
            TenantResource::BytesPerSecond => Unit::BytesPerSecond.of(amount),
        }
    }

    /// A limit of 0 is always reached.
    fn share(&self) -> Option<f64> {
        fraction(self.used, self.limit).or(Some(1.0))
    }
}

pub(super) async fn page(context: &Context) -> Result<Page, Problem> {
    context.cluster()?;
    context.params.check(&list::PARAMS)?;
    let panel = context.viewer.tenants().await;
    let tenants = panel.value.as_deref().map(Vec::as_slice).unwrap_or_default();
    let rows: Vec<Row> = tenants.iter().flat_map(rows_of).collect();
    let listed = list().page(&context.params, &rows)?;
    let html = html! {
        (heading(None, html! { "Tenants" }, html! {}))
        section.card { (live(&panel, |_| listed.html)) }
        (commands(&[
            ("List all tenants, including those without limits", "undb get tenants".into()),
            ("Change spec.limits or spec.defaultQuota", "undb set tenant NAME limits.tables=20".into()),
        ]))
    };
    Ok(Page { title: "Tenants".into(), html, json: json!({"limits": panel.json(listed.json)}) })
}

fn rows_of(tenant: &Tenant) -> Vec<Row> {
    let (Some(limits), Some(used)) = (tenant.spec.limits, tenant.status.used) else { return Vec::new() };
    let row = |(kind, used, limit): (TenantResource, u64, u64)| Row {
        tenant: tenant.metadata.name.clone(),
        resource: kind.field(),
        used,
        limit,
        kind,
    };
    used.against(&limits).into_iter().map(row).collect()
}

fn list() -> List<'static, Row> {
    type C = Column<'static, Row>;
    let columns = vec![
        C::text("tenant", "Tenant", |row| &row.tenant, |row| clip(&row.tenant, 64)),
        C::text("resource", "Resource", |row| row.resource, |row| row.resource.to_owned()),
        C::number("used", "Used", |row| Some(row.used as f64), |row| row.format(row.used)),
        C::number("limit", "Limit", |row| Some(row.limit as f64), |row| row.format(row.limit)),
        C::number("share", "Share", Row::share, |row| meter(row.share())).left_aligned(),
    ];
    List { noun: "tenant limit", sort: "share", columns }
}
