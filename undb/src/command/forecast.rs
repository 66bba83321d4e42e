//! `undb forecast`: when each StoreCluster is full, and when each table reaches its quota.

use crate::bytes_text::size;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Format};
use undb_console::usage::{self, Forecasts, Growth, HistoryError, Load, StoreClusterForecast, TableForecast};

const EXAMPLES: &str = "\
Examples:
  undb forecast                      every StoreCluster, and the tables that have a size quota
  undb forecast tables -o wide       every table, with the load of the next 24 hours
  undb forecast table orders -o json

Forecasts need seven days of the history that `undb run planner` records. A StoreCluster is full
when its tables need 80% of its disk space. ERROR is how far the method was off in the recent past.";

/// Forecast when each StoreCluster is full and each quota is reached
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The word `table` or `tables`, to show only tables
    #[arg(value_parser = ["table", "tables"], hide_possible_values = true)]
    kind: Option<String>,
    /// Table name [default: all tables]
    name: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
    /// System table that holds the history, as set in the planner's configuration
    #[arg(long, default_value = undb_console::HISTORY_TABLE_DEFAULT, value_name = "NAME")]
    history_table: String,
    #[command(flatten)]
    connect: Connect,
}

/// Prints the forecasts.
pub async fn run(args: Args) -> Outcome {
    let found = usage::forecast_once(args.connect.options()?, args.history_table.clone(), args.name).await;
    let (mut forecasts, has_history) = found.map_err(history_failure)?;
    if !has_history {
        output::note(format_args!(
            "there is no usage history in table {} yet; `undb run planner` saves it every five minutes",
            args.history_table
        ));
    }
    if args.kind.is_some() {
        forecasts.store_clusters.clear();
    }
    match args.output {
        Format::Json | Format::Yaml => {
            output::objects(
                &[serde_json::to_value(&forecasts).map_err(Failure::internal)?],
                args.output,
                &[],
            )?;
        }
        format => output::bytes(text(&forecasts, args.kind.is_some(), format == Format::Wide).as_bytes())?,
    }
    Ok(Exit::Ok)
}

pub(super) fn history_failure(error: HistoryError) -> Failure {
    match error {
        HistoryError::Cluster(error) => Failure::from(error),
        HistoryError::NameTaken(name) => Failure::invalid(format!(
            "table {name} does not hold usage history; give the planner's history_table with --history-table"
        )),
    }
}

/// Each cell comes with the title of its column.
type Row = Vec<(&'static str, String)>;

fn text(forecasts: &Forecasts, shows_all_tables: bool, is_wide: bool) -> String {
    let mut tables: Vec<_> =
        forecasts.tables.iter().filter(|t| shows_all_tables || t.quota.is_some()).collect();
    tables.sort_by(|a, b| a.name.cmp(&b.name));
    let sections: [Vec<Row>; 2] = [
        forecasts.store_clusters.iter().map(|forecast| store_cluster_row(forecast, is_wide)).collect(),
        tables.into_iter().map(|forecast| table_row(forecast, is_wide)).collect(),
    ];
    let section = |rows: Vec<Row>| {
        let mut lines: Vec<Vec<String>> =
            vec![rows.first()?.iter().map(|(title, _)| (*title).to_owned()).collect()];
        lines.extend(rows.into_iter().map(|row| row.into_iter().map(|(_, cell)| cell).collect()));
        Some(output::aligned(&lines))
    };
    sections.into_iter().filter_map(section).collect::<Vec<_>>().join("\n")
}

fn store_cluster_row(forecast: &StoreClusterForecast, is_wide: bool) -> Row {
    let mut row = vec![
        ("STORECLUSTER", forecast.name.clone()),
        ("STORES", forecast.stores.to_string()),
        ("NEED", size(forecast.used_bytes)),
        ("LIMIT", size(forecast.limit_bytes)),
        ("FULL", forecast.full.to_string()),
    ];
    row.extend(growth_cells(forecast.growth.as_ref()));
    if is_wide {
        let cores = |cores: Option<f64>| or_dash(cores.map(|cores| format!("{cores:.1}")));
        row.extend([
            ("PEAK-CPU", cores(forecast.peak_cpu_cores)),
            ("CPU-LIMIT", cores(forecast.cpu_limit_cores)),
        ]);
        row.extend(load_cells(forecast.load.as_ref()));
    }
    row
}

fn table_row(forecast: &TableForecast, is_wide: bool) -> Row {
    let mut row = vec![
        ("TABLE", forecast.name.clone()),
        ("SIZE", size(forecast.live_bytes)),
        ("QUOTA", or_dash(forecast.quota_bytes.map(size))),
        ("REACHED", or_dash(forecast.quota.map(|outlook| outlook.to_string()))),
    ];
    row.extend(growth_cells(forecast.growth.as_ref()));
    if is_wide {
        row.extend(load_cells(forecast.load.as_ref()));
    }
    row
}

fn growth_cells(growth: Option<&Growth>) -> [(&'static str, String); 3] {
    let per_day = |growth: &Growth| {
        format!(
            "{}{}",
            if growth.bytes_per_day <= -1.0 { "-" } else { "" },
            size(growth.bytes_per_day.abs() as u64)
        )
    };
    [
        ("GROWTH/DAY", or_dash(growth.map(per_day))),
        ("METHOD", or_dash(growth.map(|growth| growth.method.clone()))),
        ("ERROR", percent(growth.and_then(|growth| growth.backtest_error))),
    ]
}

fn load_cells(load: Option<&Load>) -> [(&'static str, String); 3] {
    [
        ("PEAK-REQ/S", or_dash(load.map(|load| format!("{:.0}", load.peak_requests_per_second)))),
        ("LOAD-ERROR", percent(load.and_then(|load| load.backtest_error))),
        ("LOAD-METHOD", or_dash(load.map(|load| load.method.clone()))),
    ]
}

fn percent(fraction: Option<f64>) -> String {
    or_dash(fraction.map(|fraction| format!("{:.0}%", fraction * 100.0)))
}

fn or_dash(cell: Option<String>) -> String {
    cell.unwrap_or_else(|| "-".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_console::usage::Outlook;

    #[test]
    fn store_clusters_come_first_and_tables_without_a_quota_only_on_request() {
        let growth = |bytes_per_day| {
            Some(Growth { bytes_per_day, method: "trimmed mean".into(), backtest_error: Some(0.072) })
        };
        let store_cluster = StoreClusterForecast {
            name: "default".into(),
            stores: 3,
            used_bytes: 96 << 30,
            limit_bytes: 240 << 30,
            growth: growth(3.0 * f64::from(1 << 30)),
            full: Outlook::InDays(48.0),
            cpu_limit_cores: Some(6.0),
            peak_cpu_cores: None,
            load: None,
        };
        let table = |name: &str, quota: Option<Outlook>| TableForecast {
            table_id: 1,
            name: name.into(),
            store_cluster: "default".into(),
            live_bytes: 1024,
            quota_bytes: quota.map(|_| 2048),
            growth: growth(-512.0),
            quota,
            load: None,
        };
        let tables = vec![table("logs", None), table("orders", Some(Outlook::NotGrowing))];
        let forecasts = Forecasts { at_ms: 0, store_clusters: vec![store_cluster], tables };
        let expected = "\
STORECLUSTER  STORES  NEED      LIMIT      FULL        GROWTH/DAY  METHOD        ERROR
default       3       96.0 GiB  240.0 GiB  in 48 days  3.0 GiB     trimmed mean  7%

TABLE   SIZE     QUOTA    REACHED      GROWTH/DAY  METHOD        ERROR
orders  1.0 KiB  2.0 KiB  not growing  -512 B      trimmed mean  7%
";
        assert_eq!(text(&forecasts, false, false), expected);
        let wide = text(&forecasts, true, true);
        assert!(wide.contains("\nlogs ") && wide.contains("CPU-LIMIT"), "{wide}");
    }
}
