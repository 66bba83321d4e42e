//! Line charts of history. A missing value interrupts the line, and is never drawn as zero.

use super::axes::{position, time_axis, value_ticks};
use crate::usage::{History, Metric};
use crate::web::view::list::Rendered;
use crate::web::view::text::{clip, message};
use crate::web::view::units::{Unit, duration};
use maud::{Markup, html};
use serde_json::{Value, json};
use std::fmt::Write;
use std::time::Duration;

/// The height of the coordinate system of the lines. Each point is two units wide.
const HEIGHT: f64 = 400.0;
/// A limit that is further above the data is left to the legend, because it would flatten the lines.
const LIMIT_FACTOR_MAX: f64 = 3.0;

pub(in crate::web) struct Chart {
    title: &'static str,
    unit: Unit,
    from_ms: u64,
    step_ms: u64,
    series: Vec<Series>,
    error: Option<String>,
}

struct Series {
    name: String,
    values: Vec<Option<f64>>,
    is_limit: bool,
}

impl Series {
    fn peak(&self) -> f64 {
        self.values.iter().flatten().copied().fold(0.0, f64::max)
    }
}

impl Chart {
    pub fn new(title: &'static str, unit: Unit) -> Self {
        Self { title, unit, from_ms: 0, step_ms: 1, series: Vec::new(), error: None }
    }

    /// Adds a line. All histories of a chart must cover the same time.
    pub fn line(self, name: &str, history: &History, metric: Metric) -> Self {
        self.add(name, history, history.values(metric), false)
    }

    /// Adds a dashed line.
    pub fn limit(self, name: &str, history: &History, metric: Metric) -> Self {
        self.add(name, history, history.values(metric), true)
    }

    fn add(mut self, name: &str, history: &History, values: Vec<Option<f64>>, is_limit: bool) -> Self {
        (self.from_ms, self.step_ms) = (history.from_ms, history.step_ms);
        self.error = self.error.or_else(|| history.error.clone());
        self.series.push(Series { name: clip(name, 64), values, is_limit });
        self
    }

    fn points(&self) -> usize {
        self.series.iter().map(|series| series.values.len()).max().unwrap_or(0).max(1)
    }

    /// Returns the first point and the length of each period in which no series has a value.
    fn gaps(&self) -> Vec<(usize, usize)> {
        let has_value =
            |at: &usize| self.series.iter().any(|s| s.values.get(*at).is_some_and(Option::is_some));
        let mut gaps: Vec<(usize, usize)> = Vec::new();
        for at in (0..self.points()).filter(|at| !has_value(at)) {
            match gaps.last_mut() {
                Some((first, length)) if *first + *length == at => *length += 1,
                // The newest point may just not be sampled yet.
                _ if at > 0 && at + 1 == self.points() => {}
                _ => gaps.push((at, 1)),
            }
        }
        gaps
    }

    fn html(&self) -> Markup {
        let peak = self.series.iter().filter(|s| !s.is_limit).map(Series::peak).fold(0.0, f64::max);
        let is_drawn = |series: &Series| !series.is_limit || series.peak() <= peak * LIMIT_FACTOR_MAX;
        let drawn = self.series.iter().filter(|series| is_drawn(series));
        let ticks = value_ticks(drawn.map(Series::peak).fold(0.0, f64::max), self.unit);
        let (top, points) = (ticks.last().copied().unwrap_or(1.0), self.points());
        let class = |at: usize| if self.series[at].is_limit { "limit".to_owned() } else { format!("s{at}") };
        html! {
            figure.card.chart {
                figcaption {
                    h2 { (self.title) }
                    span.muted {
                        @if self.unit == Unit::Cores { "cores · " }
                        (duration(Duration::from_millis(self.step_ms))) " means · UTC"
                    }
                }
                @if let Some(error) = &self.error { p.stale { "Stored history is unavailable: " (message(error)) } }
                div.plot tabindex="0" role="img" aria-label={ (self.title) " over time; the arrow keys select a point" }
                    data-from=(self.from_ms) data-step=(self.step_ms) data-columns=(points) {
                    svg width="100%" height="100%" {
                        @for (first, length) in self.gaps() {
                            @let (x, width) = (first as f64 / points as f64, length as f64 / points as f64);
                            rect.gap x=(position(x)) width=(position(width)) height="100%" {}
                            @if width > 0.25 { text.x x=(position(x + width / 2.0)) y="43%" { "No data" } }
                        }
                        @for tick in &ticks {
                            @let y = position(1.0 - tick / top);
                            line.grid x2="100%" y1=(y) y2=(y) {}
                            text.y x="-8" y=(y) dy="4" { (self.unit.format(*tick)) }
                        }
                        (time_axis(self.from_ms, self.step_ms * points as u64))
                        svg viewBox={ "0 0 " (points * 2) " " (HEIGHT) } preserveAspectRatio="none" {
                            @for (at, series) in self.series.iter().enumerate().filter(|(_, s)| is_drawn(s)) {
                                @let (line, area) = paths(&series.values, top);
                                @if !series.is_limit { path class={ "area " (class(at)) } d=(area) {} }
                                path class={ "line " (class(at)) } d=(line) {}
                            }
                        }
                    }
                }
                ul.legend {
                    @for (at, series) in self.series.iter().enumerate() {
                        @let texts: Vec<String> = series.values.iter().map(|v| self.unit.or_unknown(*v)).collect();
                        @let newest = series.values.iter().rev().take(2).find_map(|value| *value);
                        li class=(class(at)) data-values=(texts.join("|")) {
                            span { (series.name) } " " b { (self.unit.or_unknown(newest)) }
                        }
                    }
                }
            }
        }
    }

    fn json(&self) -> Value {
        let series: Vec<Value> =
            self.series.iter().map(|s| json!({"name": s.name, "values": s.values})).collect();
        json!({
            "title": self.title, "unit": self.unit.name(), "fromMs": self.from_ms, "stepMs": self.step_ms,
            "series": series, "error": self.error,
        })
    }
}

/// Renders charts side by side.
pub(in crate::web) fn grid(charts: &[Chart]) -> Rendered {
    Rendered {
        html: html! { div.columns { @for chart in charts { (chart.html()) } } },
        json: charts.iter().map(Chart::json).collect(),
    }
}

/// Returns the path of a line and of the area below it, with a subpath for each run of values.
fn paths(values: &[Option<f64>], top: f64) -> (String, String) {
    let (mut line, mut area, mut first) = (String::new(), String::new(), 0);
    for run in values.split(Option::is_none) {
        let mut points = String::new();
        for (at, value) in run.iter().flatten().enumerate() {
            let _infallible = write!(points, " {} {:.0}", (first + at) * 2 + 1, HEIGHT * (1.0 - value / top));
        }
        if !run.is_empty() {
            // `h0` draws a single value as a dot.
            line.push_str(&format!("M{points}h0"));
            area.push_str(&format!("M{} {HEIGHT}{points}V{HEIGHT}z", first * 2 + 1));
        }
        first += run.len() + 1;
    }
    (line, area)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_interrupts_the_line_and_a_zero_does_not() {
        let values = [None, Some(1.0), Some(0.0), None, None, Some(2.0), None];
        assert_eq!(paths(&values, 2.0).0, "M 3 200 5 400h0M 11 0h0");
        let mut chart = Chart::new("Requests", Unit::PerSecond);
        chart.series.push(Series { name: "reads".into(), values: values.into(), is_limit: false });
        assert_eq!(chart.gaps(), [(0, 1), (3, 2)]);
    }
}
