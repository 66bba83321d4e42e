//! The table: Markdown, so that it can be read here and pasted into a page.

use super::job::{Figures, Job};
use super::size;

const COLUMNS: [(&str, usize); 14] = [
    ("value", 7),
    ("engine", 12),
    ("overwritten", 11),
    ("write amp.", 10),
    ("2nd half", 8),
    ("space amp. peak / end", 21),
    ("load MB/s", 9),
    ("mixed kops/s", 12),
    ("read ms p50 / p99", 17),
    ("write ms p50 / p99", 18),
    ("scan kops/s", 11),
    ("memory MiB", 10),
    ("M keys", 6),
    ("write rate kept", 15),
];

/// Names and rule.
pub fn header() -> String {
    let names = line(COLUMNS.map(|(name, _)| name.to_owned()));
    let rule = line(COLUMNS.map(|(_, width)| "-".repeat(width)));
    format!("{names}\n{rule}")
}

/// One engine.
pub fn row(job: &Job, figures: &Figures) -> String {
    let ms = |us: u64| format!("{:.2}", us as f64 / 1e3);
    // Where the kernel counts no writes, as on tmpfs, nothing is known.
    let written = Some(figures.write_amplification).filter(|ratio| *ratio > 0.0);
    let known = |ratio: Option<f64>| ratio.map_or("-".into(), |ratio| format!("{ratio:.2}"));
    line([
        size::shown(job.value_bytes),
        format!("{}{}", job.name, figures.mark()),
        format!("{:.1}", figures.overwritten),
        known(written),
        known(written.and(figures.write_amplification_second_half)),
        format!("{:.2} / {:.2}", figures.space_amplification_peak, figures.space_amplification_end),
        format!("{:.1}", figures.load_mb_per_s),
        format!("{:.2}", figures.mixed_kops_per_s),
        format!("{} / {}", ms(figures.read.p50_us), ms(figures.read.p99_us)),
        format!("{} / {}", ms(figures.write.p50_us), ms(figures.write.p99_us)),
        format!("{:.1}", figures.scan_kops_per_s),
        format!("{}", figures.memory_peak_bytes >> 20),
        format!("{:.2}", figures.keys as f64 / 1e6),
        known(figures.rate_kept),
    ])
}

/// Why there are no figures of an engine.
pub fn failure(job: &Job, why: &str) -> String {
    let [value, engine] = [0, 1].map(|column| COLUMNS[column].1);
    let name = &job.name;
    format!("| {:value$} | {name:engine$} | {why} |", size::shown(job.value_bytes))
}

/// Returns a whole table, with each column as wide as its longest cell.
pub fn markdown<const N: usize>(names: [&str; N], rows: &[[String; N]]) -> String {
    let widths: [usize; N] =
        std::array::from_fn(|nth| rows.iter().map(|row| row[nth].len()).fold(names[nth].len(), usize::max));
    let head = [names.map(str::to_owned), widths.map(|width| "-".repeat(width))];
    head.iter().chain(rows).map(|cells| padded(cells, &widths)).collect::<Vec<_>>().join("\n")
}

fn line(cells: [String; COLUMNS.len()]) -> String {
    padded(&cells, &COLUMNS.map(|(_, width)| width))
}

fn padded(cells: &[String], widths: &[usize]) -> String {
    let padded = cells.iter().zip(widths).map(|(cell, &width)| format!("{cell:width$}"));
    format!("| {} |", padded.collect::<Vec<_>>().join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_load::Latencies;

    fn cells(row: &str) -> Vec<&str> {
        row.trim_matches('|').split('|').map(str::trim).collect()
    }

    #[test]
    fn every_figure_stands_below_its_name() {
        let figures = Figures {
            keys: 2_500_000,
            write_amplification: 1.404,
            write_amplification_second_half: Some(1.452),
            space_amplification_peak: 1.5,
            space_amplification_end: 1.25,
            write: Latencies { p50_us: 800, p99_us: 12_340, ..Latencies::default() },
            memory_peak_bytes: 300 << 20,
            rate_kept: Some(0.8),
            ..Figures::default()
        };
        let (header, row) = (header(), row(&Job::example(), &figures));
        assert!(header.lines().all(|line| line.len() == row.len()), "{header}\n{row}");
        let named: Vec<_> =
            cells(header.lines().next().expect("names")).into_iter().zip(cells(&row)).collect();
        for pair in [
            ("value", "4 KiB"),
            ("engine", "UNDB"),
            ("write amp.", "1.40"),
            ("2nd half", "1.45"),
            ("space amp. peak / end", "1.50 / 1.25"),
            ("write ms p50 / p99", "0.80 / 12.34"),
            ("memory MiB", "300"),
            ("M keys", "2.50"),
            ("write rate kept", "0.80"),
        ] {
            assert!(named.contains(&pair), "{pair:?} in {named:?}");
        }
    }

    #[test]
    fn a_run_that_was_cut_is_marked() {
        let row = row(&Job::example(), &Figures { is_cut: true, ..Figures::default() });
        assert_eq!(cells(&row)[1], "UNDB*");
        assert_eq!(cells(&row).last(), Some(&"-"));
    }
}
