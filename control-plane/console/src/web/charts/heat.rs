//! The heat map: key ranges from top to bottom, time from left to right.
//!
//! Shards split and merge, so each column has its own ranges. The rows are cut at the bounds of all columns, and a cell
//! shows the busiest range that overlaps it. A hot range therefore stays visible when rows are combined.

use super::axes::{position, time_axis};
use crate::usage::{HeatColumn, HeatLoad, HeatMap};
use crate::web::view::list::Rendered;
use crate::web::view::text::clip;
use crate::web::view::units::{UNKNOWN, Unit};
use maud::html;
use serde_json::json;
use std::collections::BTreeSet;

pub(in crate::web) const COLUMNS_MAX: usize = 90;
const ROWS_MAX: usize = 64;
const LABELS_MAX: usize = 12;
/// The number of colours in the style sheet.
const LEVELS: usize = 10;

/// Returns the first key of each row.
fn row_starts(map: &HeatMap) -> Vec<&[u8]> {
    let ranges = map.columns.iter().flatten().flat_map(|column| column.ranges.iter());
    let all = Vec::from_iter(ranges.map(|range| &range.start[..]).collect::<BTreeSet<_>>());
    let rows = all.len().min(ROWS_MAX);
    (0..rows).map(|row| all[row * all.len() / rows]).collect()
}

/// Returns the value of each row in one column.
fn cells(column: &HeatColumn, starts: &[&[u8]], value: fn(&HeatLoad) -> f32) -> Vec<Option<f32>> {
    let mut cells: Vec<Option<f32>> = vec![None; starts.len()];
    for (at, (range, load)) in column.ranges.iter().zip(&column.loads).enumerate() {
        let Some(load) = load.as_ref().map(value) else { continue };
        let first = starts.partition_point(|start| *start <= &range.start[..]).saturating_sub(1);
        let next = column.ranges.get(at + 1);
        let end = next.map_or(starts.len(), |next| starts.partition_point(|start| *start < &next.start[..]));
        // Long keys are stored truncated, so a range can start where the next one does.
        for cell in &mut cells[first..end.max(first + 1)] {
            *cell = Some(cell.map_or(load, |other| other.max(load)));
        }
    }
    cells
}

/// Returns one path for each colour. The scale is the square root, which keeps a moderate load visible next to a hot key.
fn paths(rows: &[Vec<Option<f32>>], peak: f32) -> Vec<String> {
    let level = |value: f32| (((value / peak).sqrt() * (LEVELS - 1) as f32).ceil() as usize).min(LEVELS - 1);
    let mut paths = vec![String::new(); LEVELS];
    for (y, row) in rows.iter().enumerate() {
        let mut x = 0;
        for run in row.chunk_by(|a, b| a.map(level) == b.map(level)) {
            if let Some(value) = run[0] {
                paths[level(value)].push_str(&format!("M{x} {y}h{}", run.len()));
            }
            x += run.len();
        }
    }
    paths
}

/// `key` formats the encoded first key of a row.
pub(in crate::web) fn render(
    map: &HeatMap,
    value: fn(&HeatLoad) -> f32,
    unit: Unit,
    key: impl Fn(&[u8]) -> String,
) -> Rendered {
    let starts = row_starts(map);
    let mut rows = vec![vec![None; map.columns.len()]; starts.len()];
    for (x, column) in map.columns.iter().enumerate() {
        for (y, cell) in column.iter().flat_map(|column| cells(column, &starts, value)).enumerate() {
            rows[y][x] = cell;
        }
    }
    let keys: Vec<String> = starts.iter().map(|start| key(start)).collect();
    let peak = rows.iter().flatten().flatten().copied().fold(1.0, f32::max);
    // Tooltips get the unit once, to keep the page small.
    let suffix = if unit.is_binary() { "B/s" } else { "/s" };
    let text = |cell: &Option<f32>| match cell {
        Some(value) => unit.format(f64::from(*value)).trim_end_matches(suffix).to_owned(),
        None => String::new(),
    };
    let values: Vec<String> = rows.iter().map(|row| Vec::from_iter(row.iter().map(text)).join("|")).collect();
    let tooltip_keys: Vec<String> = keys.iter().map(|key| clip(key, 40)).collect();
    let html = html! {
        figure.chart.heat {
            div.plot tabindex="0" role="img" aria-label="Load by key range over time; the arrow keys select a cell"
                data-from=(map.from_ms) data-step=(map.step_ms) data-columns=(map.columns.len())
                data-keys=(tooltip_keys.join("\n")) data-cells=(values.join("\n")) data-suffix=(suffix) {
                svg width="100%" height="100%" {
                    svg viewBox={ "0 -0.5 " (map.columns.len()) " " (rows.len()) } preserveAspectRatio="none" {
                        @for (level, path) in paths(&rows, peak).iter().enumerate() {
                            path class={ "h" (level) } d=(path) {}
                        }
                    }
                    @for (row, key) in keys.iter().enumerate().step_by(keys.len().div_ceil(LABELS_MAX).max(1)) {
                        @let y = position(row as f64 / keys.len() as f64);
                        line.tick x1="-5" y1=(y) y2=(y) {}
                        text.y x="-8" y=(y) dy="4" { @if key.is_empty() { "start" } @else { (clip(key, 13)) } }
                    }
                    (time_axis(map.from_ms, map.step_ms * map.columns.len() as u64))
                }
            }
            figcaption.scale {
                span { (unit.format(0.0)) }
                span.swatches { @for level in 0..LEVELS { i class={ "h" (level) } {} } }
                span { (if rows.is_empty() { UNKNOWN.to_owned() } else { unit.format(f64::from(peak)) }) }
                span.swatches { i.missing {} }
                span { "No data" }
            }
        }
    };
    let json = json!({
        "unit": unit.name(), "fromMs": map.from_ms, "stepMs": map.step_ms, "startKeys": keys, "rows": rows,
        "error": map.error,
    });
    Rendered { html, json }
}
