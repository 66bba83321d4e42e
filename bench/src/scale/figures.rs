//! The figures of one or two runs, printed side by side.

use crate::shards::table::markdown;
use std::fmt;

struct Figure {
    what: String,
    value: f64,
    decimals: usize,
}

/// What one run has measured so far.
pub struct Figures {
    pub name: String,
    rows: Vec<Figure>,
    /// What makes a figure doubtful.
    pub notes: Vec<String>,
}

impl Figures {
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), rows: Vec::new(), notes: Vec::new() }
    }

    pub fn add(&mut self, what: impl Into<String>, value: f64, decimals: usize) {
        self.rows.push(Figure { what: what.into(), value, decimals });
    }

    pub fn get(&self, what: &str) -> Option<f64> {
        self.rows.iter().find(|row| row.what == what).map(|row| row.value)
    }
}

/// A table with a column for each run. With two runs, a last column divides the first by the second.
pub struct Comparison<'a>(pub &'a [Figures]);

impl fmt::Display for Comparison<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names = vec![""];
        names.extend(self.0.iter().map(|run| &*run.name));
        names.extend((self.0.len() == 2).then_some("ratio"));
        // A run that failed has only the first rows.
        let longest = self.0.iter().map(|run| &run.rows).max_by_key(|rows| rows.len());
        let cells = |Figure { what, decimals, .. }: &Figure| {
            let shown = |value: Option<f64>, decimals: usize| {
                value
                    .filter(|value| value.is_finite())
                    .map_or("-".into(), |value| format!("{value:.decimals$}"))
            };
            let mut cells = vec![what.clone()];
            cells.extend(self.0.iter().map(|run| shown(run.get(what), *decimals)));
            if let [first, second] = self.0 {
                cells.push(shown(first.get(what).zip(second.get(what)).map(|(a, b)| a / b), 2));
            }
            cells
        };
        markdown(f, &names, longest.into_iter().flatten().map(cells))?;
        for run in self.0 {
            run.notes.iter().try_for_each(|note| writeln!(f, "Note on {}: {note}", run.name))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_needs_the_figures_of_both_runs() {
        let mut runs = [Figures::new("new"), Figures::new("old")];
        runs[0].add("a", 3.0, 1);
        runs[1].add("a", 2.0, 1);
        runs[1].add("b", 7.0, 0);
        let expected = "\
|   | new | old | ratio |
| - | --- | --- | ----- |
| a | 3.0 | 2.0 | 1.50  |
| b | -   | 7   | -     |
";
        assert_eq!(Comparison(&runs).to_string(), expected);
    }
}
