//! Markdown tables of figures.

use super::CASE;
use crate::case::say;

/// The cells of one line, each with the heading of its column.
pub type Row = Vec<(&'static str, String)>;

#[derive(Default)]
pub struct Table(Vec<Row>);

impl Table {
    /// Adds a row with the same columns as the others, and prints it as progress.
    pub fn push(&mut self, row: Row) {
        let cells: Vec<String> = row.iter().map(|(heading, cell)| format!("{heading}: {cell}")).collect();
        say(CASE, cells.join("; "));
        self.0.push(row);
    }

    pub fn print(&self, title: &str, caption: &str) {
        let Some(first) = self.0.first() else { return };
        println!("\n### {title}\n\n{caption}\n");
        println!("| {} |", first.iter().map(|(heading, _)| *heading).collect::<Vec<_>>().join(" | "));
        println!("|---|{}", "--:|".repeat(first.len() - 1));
        for row in &self.0 {
            println!("| {} |", row.iter().map(|(_, cell)| cell.as_str()).collect::<Vec<_>>().join(" | "));
        }
        println!();
    }
}

/// Formats one figure of each of two systems.
pub fn both([first, second]: [f64; 2], decimals: usize) -> String {
    format!("{first:.decimals$} / {second:.decimals$}")
}

/// Formats the lowest and the highest value.
pub fn range(values: &[f64], decimals: usize) -> String {
    let lowest = values.iter().copied().fold(f64::INFINITY, f64::min);
    let highest = values.iter().copied().fold(0.0, f64::max);
    format!("{lowest:.decimals$} to {highest:.decimals$}")
}

/// Returns the median of at least one value.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    (sorted[(sorted.len() - 1) / 2] + sorted[sorted.len() / 2]) / 2.0
}
