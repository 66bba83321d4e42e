//! When each StoreCluster is full and each quota is reached.

use super::Page;
use crate::usage::{Growth, Load, Outlook, StoreClusterForecast, TableForecast};
use crate::web::context::Context;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List};
use crate::web::view::parts::{Tone, card, empty, fact, fraction, meter};
use crate::web::view::text::{store_cluster_link, table_link};
use crate::web::view::units::{UNKNOWN, Unit, percent};
use maud::{Markup, html};
use serde::Serialize;
use serde_json::json;

/// A limit that is reached within this many days is highlighted.
const WARNING_DAYS: f64 = 14.0;
const DISK: &str = "80% of disk";

/// A limit, and when it is reached.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ForecastRow {
    name: String,
    limit: &'static str,
    used_bytes: u64,
    limit_bytes: u64,
    growth: Option<Growth>,
    outlook: Outlook,
}

impl ForecastRow {
    fn used(&self) -> Option<f64> {
        fraction(self.used_bytes, self.limit_bytes)
    }

    fn error(&self) -> Option<f64> {
        self.growth.as_ref()?.backtest_error
    }
}

pub(super) fn page(context: &Context) -> Result<Page, Problem> {
    context.params.check(&list::PARAMS)?;
    let listed = list(context).page(&context.params, &rows(context))?;
    let html = html! {
        (heading(None, html! { "Forecasts" }, html! {}))
        section.card { (listed.html) }
        p.muted {
            "A StoreCluster counts as full at 80% of its disk. A forecast needs 7 days of history. The backtest \
             error shows how far the same method was off on this history."
        }
    };
    Ok(Page { title: "Forecasts".into(), html, json: json!({"forecasts": listed.json}) })
}

/// Returns the limits that the viewer may see, the fullest first.
pub(super) fn rows(context: &Context) -> Vec<ForecastRow> {
    let cluster = context.cluster().ok();
    let disks =
        cluster.iter().flat_map(|cluster| &cluster.forecasts.store_clusters).map(|forecast| ForecastRow {
            name: forecast.name.clone(),
            limit: DISK,
            used_bytes: forecast.used_bytes,
            limit_bytes: forecast.limit_bytes,
            growth: forecast.growth.clone(),
            outlook: forecast.full,
        });
    let quotas = context.tables().filter_map(|table| {
        let forecast = context.table_forecast(table.table_id)?;
        Some(ForecastRow {
            name: table.name.clone(),
            limit: "Quota",
            used_bytes: forecast.live_bytes,
            limit_bytes: forecast.quota_bytes?,
            growth: forecast.growth.clone(),
            outlook: forecast.quota?,
        })
    });
    let mut rows: Vec<ForecastRow> = disks.chain(quotas).collect();
    rows.sort_by(|a, b| b.used().unwrap_or(0.0).total_cmp(&a.used().unwrap_or(0.0)));
    rows
}

pub(super) fn list(context: &Context) -> List<'static, ForecastRow> {
    type C = Column<'static, ForecastRow>;
    let is_administrator = context.is_administrator();
    let name = move |row: &ForecastRow| match row.limit {
        DISK => html! { (store_cluster_link(&row.name, is_administrator)) span.muted { " StoreCluster" } },
        _ => table_link(&row.name),
    };
    let columns = vec![
        C::text("name", "Name", |row| &row.name, name),
        C::number("reached", "Reached", |row| days(row.outlook), |row| outlook(row.outlook))
            .ascending()
            .left_aligned(),
        C::text(
            "limit",
            "Limit",
            |row| row.limit,
            |row| format!("{}, {}", row.limit, Unit::Bytes.of(row.limit_bytes)),
        ),
        C::number("used", "Used", ForecastRow::used, |row| meter(row.used())),
        C::number(
            "growth",
            "Growth",
            |row| per_day(row.growth.as_ref()),
            |row| growth(per_day(row.growth.as_ref())),
        ),
        C::text(
            "method",
            "Method",
            |row| method(row.growth.as_ref()),
            |row| method(row.growth.as_ref()).to_owned(),
        )
        .wrapping(),
        C::number("error", "Backtest error", ForecastRow::error, |row| error(row.error())),
    ];
    List { noun: "limit", sort: "reached", columns }
}

pub(super) fn of_store_cluster(forecast: Option<&StoreClusterForecast>) -> Markup {
    let Some(forecast) = forecast else {
        return card(
            "Forecast",
            empty("There is no forecast yet, or this StoreCluster has no stores of its own."),
        );
    };
    let need = format!("{} of {}", Unit::Bytes.of(forecast.used_bytes), Unit::Bytes.of(forecast.limit_bytes));
    let [peak, limit] =
        [forecast.peak_cpu_cores, forecast.cpu_limit_cores].map(|v| Unit::Cores.or_unknown(v));
    card(
        "Forecast",
        html! {
            dl.facts {
                (fact("Disk 80% full", outlook(forecast.full)))
                (fact("Disk needed", need))
                (fact("Peak CPU to provide for", format!("{peak} of {limit} cores")))
            }
            (trends(forecast.growth.as_ref(), forecast.load.as_ref()))
        },
    )
}

pub(super) fn of_table(forecast: Option<&TableForecast>) -> Markup {
    let Some(forecast) = forecast else { return card("Forecast", empty("There is no forecast yet.")) };
    card(
        "Forecast",
        html! {
            dl.facts {
                @if let Some((bytes, reached)) = forecast.quota_bytes.zip(forecast.quota) {
                    (fact("Quota reached", outlook(reached)))
                    (fact("Quota", Unit::Bytes.of(bytes)))
                    (fact("Used", meter(fraction(forecast.live_bytes, bytes))))
                } @else {
                    (fact("Quota", "none"))
                }
            }
            (trends(forecast.growth.as_ref(), forecast.load.as_ref()))
        },
    )
}

fn trends(size: Option<&Growth>, load: Option<&Load>) -> Markup {
    let trend = |value: String, method: &str, backtest_error: Option<f64>| {
        html! { (value) p.muted { "Method: " (method) ". Backtest error: " (error(backtest_error)) } }
    };
    let unknown = || html! { span.muted { "too little history" } };
    let size = size.map(|found| trend(growth(per_day(size)), &found.method, found.backtest_error));
    let load = load.map(|load| {
        trend(Unit::PerSecond.format(load.peak_requests_per_second), &load.method, load.backtest_error)
    });
    html! {
        dl.facts.wide {
            (fact("Growth", size.unwrap_or_else(unknown)))
            (fact("Busiest hour of the next 24", load.unwrap_or_else(unknown)))
        }
    }
}

pub(super) fn days(outlook: Outlook) -> Option<f64> {
    Some(outlook.days()).filter(|days| !days.is_nan())
}

pub(super) fn outlook(outlook: Outlook) -> Markup {
    let class = match outlook {
        Outlook::Reached => format!("badge {}", Tone::Bad.class()),
        Outlook::InDays(days) if days <= WARNING_DAYS => format!("badge {}", Tone::Warn.class()),
        Outlook::InDays(_) => format!("badge {}", Tone::Info.class()),
        Outlook::NotGrowing | Outlook::TooLittleHistory => "muted".to_owned(),
    };
    // A growing StoreCluster also never fills if the quotas of its tables stop them first.
    let text = if outlook == Outlook::NotGrowing { "not expected".to_owned() } else { outlook.to_string() };
    html! { span class=(class) { (text) } }
}

pub(super) fn per_day(growth: Option<&Growth>) -> Option<f64> {
    growth.map(|growth| growth.bytes_per_day)
}

pub(super) fn growth(bytes_per_day: Option<f64>) -> String {
    let sign = |bytes: f64| if bytes > 0.0 { "+" } else { "" };
    bytes_per_day.map_or_else(
        || UNKNOWN.to_owned(),
        |bytes| format!("{}{}/day", sign(bytes), Unit::Bytes.format(bytes)),
    )
}

fn method(growth: Option<&Growth>) -> &str {
    growth.map_or(UNKNOWN, |growth| &growth.method)
}

fn error(backtest_error: Option<f64>) -> String {
    backtest_error.map_or_else(|| UNKNOWN.to_owned(), percent)
}
