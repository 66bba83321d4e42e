//! Below the table: the figures of UNDB divided by those of others. Pure.

use super::job::{Figures, Job};
use super::peer::Peer;
use super::size;

/// For the rows of one size of values; none without a row of UNDB and another one.
pub fn lines(rows: &[(Job, Figures)]) -> Option<String> {
    let at = rows.iter().position(|(job, _)| job.engine == Peer::Undb)?;
    let (job, ours) = &rows[at];
    let others = rows.iter().enumerate().filter(|(nth, _)| *nth != at).map(|(_, (job, other))| {
        format!(
            "  {:13} mixed {:.2}, write p99 {:.2}, scan {:.2}",
            format!("{}{}", job.name, other.mark()),
            ours.mixed_kops_per_s / other.mixed_kops_per_s,
            ours.write.p99_us as f64 / other.write.p99_us as f64,
            ours.scan_kops_per_s / other.scan_kops_per_s,
        )
    });
    let others: Vec<_> = others.collect();
    let title = format!("{}{} at {}, divided by", job.name, ours.mark(), size::shown(job.value_bytes));
    (!others.is_empty()).then(|| format!("{title}\n{}", others.join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_load::Latencies;

    fn row(engine: Peer, kops_per_s: f64, p99_us: u64) -> (Job, Figures) {
        let figures = Figures {
            mixed_kops_per_s: kops_per_s,
            scan_kops_per_s: kops_per_s + 2.0,
            write: Latencies { p99_us, ..Latencies::default() },
            is_cut: engine == Peer::Redb,
            ..Figures::default()
        };
        (Job { engine, name: engine.to_string(), ..Job::example() }, figures)
    }

    #[test]
    fn ours_is_divided_by_each_other_row_and_one_that_was_cut_stays_marked() {
        let rows = [row(Peer::Redb, 4.0, 2_000), row(Peer::Undb, 10.0, 500)];
        let expected = "UNDB at 4 KiB, divided by\n  redb*         mixed 2.50, write p99 0.25, scan 2.00";
        assert_eq!(lines(&rows).as_deref(), Some(expected));
        assert_eq!((lines(&rows[..1]), lines(&rows[1..])), (None, None));
    }
}
