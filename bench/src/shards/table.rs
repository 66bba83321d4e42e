//! What was found, as Markdown. Pure.

use std::fmt;
use undb_load::Tally;

/// Everything that is printed.
#[derive(Default)]
pub struct Findings {
    pub rows: Vec<Row>,
    /// The turns of each table and peer, by its name.
    pub writes: Vec<(String, Series)>,
    pub reads: Vec<(String, Series)>,
    /// What makes a figure doubtful.
    pub notes: Vec<String>,
}

impl Findings {
    pub fn note_errors(&mut self, who: &str, tally: &Tally) {
        if let Some(error) = &tally.error {
            self.notes.push(format!("{who}: {} requests failed, one of them: {error}", tally.errors));
        }
    }
}

/// The unit of the two sides of a ratio.
#[derive(Clone, Copy)]
pub enum Unit {
    Rate,
    Microseconds,
    Milliseconds,
    Seconds,
    Kibibytes,
    Mebibytes,
}

/// One figure.
pub struct Row {
    pub what: String,
    /// With its unit, and what it is made of.
    pub shown: String,
}

impl Row {
    pub fn new(what: String, shown: String) -> Self {
        Self { what, shown }
    }

    /// Returns the ratio of `ours` to the figures of a named `other` system, or only `ours` if that system did not run.
    /// Returns nothing if `ours` is empty.
    pub fn relative(
        what: &str,
        name: &str,
        ours: &[f64],
        other: Option<(&str, &[f64])>,
        unit: Unit,
    ) -> Option<Self> {
        let (digits, unit) = match unit {
            Unit::Rate => (0, ""),
            Unit::Microseconds => (1, " us"),
            Unit::Milliseconds => (2, " ms"),
            Unit::Seconds => (2, " s"),
            Unit::Kibibytes => (0, " KiB"),
            Unit::Mebibytes => (0, " MiB"),
        };
        let our_median = median(ours)?;
        let Some((other, theirs)) = other else {
            return Some(Self::new(format!("{what}: {name}"), format!("{our_median:.digits$}{unit}")));
        };
        let (figure, their_median) = (ratio(ours, theirs)?, median(theirs)?);
        let shown = format!("{figure:.2} = {our_median:.digits$} / {their_median:.digits$}{unit}");
        Some(Self::new(format!("{what} / {other}: {name}"), shown))
    }

    fn cells(&self) -> Vec<String> {
        vec![self.what.clone(), self.shown.clone()]
    }
}

/// CPU microseconds of one request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cost {
    client_us: f64,
    /// None where each server leads some shards and follows others.
    leader_us: Option<f64>,
    follower_us: Option<f64>,
    servers_us: f64,
}

impl Cost {
    /// From the CPU seconds of so many requests; `leader` says which of the servers led.
    pub fn of(requests: u64, client_s: f64, servers_s: &[f64], leader: Option<usize>) -> Self {
        let us = |seconds: f64| seconds * 1e6 / requests as f64;
        let (servers_us, leader_us) = (us(servers_s.iter().sum()), leader.map(|at| us(servers_s[at])));
        let followers = servers_s.len().saturating_sub(1);
        let follower_us = leader_us.filter(|_| followers > 0).map(|us| (servers_us - us) / followers as f64);
        Self { client_us: us(client_s), leader_us, follower_us, servers_us }
    }

    /// Of each column by itself.
    pub fn median(costs: &[Cost]) -> Option<Self> {
        let of =
            |field: fn(&Cost) -> Option<f64>| median(&costs.iter().filter_map(field).collect::<Vec<_>>());
        Some(Self {
            client_us: of(|cost| Some(cost.client_us))?,
            leader_us: of(|cost| cost.leader_us),
            follower_us: of(|cost| cost.follower_us),
            servers_us: of(|cost| Some(cost.servers_us))?,
        })
    }

    fn cells(&self) -> [String; 4] {
        [Some(self.client_us), self.leader_us, self.follower_us, Some(self.servers_us)]
            .map(|us| us.map_or("-".into(), |us| format!("{us:.1}")))
    }
}

/// The rate and the cost of one kind of request, for each round.
#[derive(Default)]
pub struct Series {
    pub per_s: Vec<f64>,
    costs: Vec<Cost>,
}

impl Series {
    pub fn push(&mut self, per_s: f64, cost: Cost) {
        self.per_s.push(per_s);
        self.costs.push(cost);
    }

    /// Returns the CPU microseconds of all servers per request.
    pub fn servers_us(&self) -> Vec<f64> {
        self.costs.iter().map(|cost| cost.servers_us).collect()
    }

    fn cells(&self, name: &str) -> Option<Vec<String>> {
        let mut cells = vec![name.into(), format!("{:.0}", median(&self.per_s)?)];
        cells.extend(Cost::median(&self.costs)?.cells());
        Some(cells)
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [client, leader, follower, servers] = self.cells();
        write!(
            f,
            "CPU us each: client {client}, leader {leader}, a follower {follower}, all servers {servers}"
        )
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        markdown(f, &["", "measured"], self.rows.iter().map(Row::cells))?;
        for (operation, all) in [("write", &self.writes), ("read", &self.reads)] {
            if !all.is_empty() {
                writeln!(f)?;
                let (title, rate) = (format!("CPU us per {operation}"), format!("{operation}s/s"));
                let names = [&title, &rate, "client", "leader", "each follower", "all servers"];
                markdown(f, &names, all.iter().filter_map(|(name, series)| series.cells(name)))?;
            }
        }
        if !self.writes.is_empty() || !self.reads.is_empty() {
            writeln!(
                f,
                "\nWhere every store leads some shards and follows others, only their sum is known."
            )?;
        }
        self.notes.iter().try_for_each(|note| writeln!(f, "Note: {note}"))
    }
}

pub fn markdown(
    f: &mut fmt::Formatter<'_>,
    names: &[&str],
    rows: impl Iterator<Item = Vec<String>>,
) -> fmt::Result {
    let mut lines: Vec<Vec<String>> = vec![names.iter().map(|name| name.to_string()).collect()];
    lines.extend(rows);
    let width = |column: usize| lines.iter().map(|line| line[column].len()).fold(1, usize::max);
    let widths: Vec<usize> = (0..names.len()).map(width).collect();
    lines.insert(1, widths.iter().map(|width| "-".repeat(*width)).collect());
    lines.iter().try_for_each(|line| {
        let padded: Vec<String> =
            line.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        writeln!(f, "| {} |", padded.join(" | "))
    })
}

pub fn shards_shown(shards: u32) -> String {
    if shards == 1 { "1 shard".into() } else { format!("{shards} shards") }
}

/// None of nothing.
pub fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    Some((sorted.get(sorted.len() / 2)? + sorted[(sorted.len() - 1) / 2]) / 2.0)
}

/// The median of the rounds' ratios.
pub fn ratio(ours: &[f64], theirs: &[f64]) -> Option<f64> {
    median(&ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_taken_within_each_round() {
        assert_eq!(ratio(&[10.0, 40.0, 90.0], &[1.0, 20.0, 10.0]), Some(9.0));
        assert_eq!((median(&[4.0, 1.0]), median(&[])), (Some(2.5), None));
    }

    #[test]
    fn a_row_has_a_ratio_only_if_the_other_system_ran() {
        let cells = |other| {
            Row::relative("CPU", "1 shard", &[20.0], other, Unit::Microseconds).expect("a row").cells()
        };
        assert_eq!(cells(Some(("old", &[50.0]))), ["CPU / old: 1 shard", "0.40 = 20.0 / 50.0 us"]);
        assert_eq!(cells(None), ["CPU: 1 shard", "20.0 us"]);
    }

    #[test]
    fn cpu_is_told_apart_only_where_one_server_leads() {
        let cells = |servers_s: &[f64], leader| Cost::of(1_000_000, 5.0, servers_s, leader).cells();
        assert_eq!(cells(&[4.0, 20.0, 6.0], Some(1)), ["5.0", "20.0", "5.0", "30.0"]);
        assert_eq!(cells(&[4.0, 20.0, 6.0], None), ["5.0", "-", "-", "30.0"]);
        assert_eq!(cells(&[7.0], Some(0)), ["5.0", "7.0", "-", "7.0"]);
    }
}
