//! Redis's own tests against the proxy of `undb dev`.
//!
//! `e2e/redis/suite` fetches and runs one file of tests, and `e2e/redis/adapter.tcl` says what is ignored. This module
//! sorts the results: a test that meets an unknown command is not supported, and any other error is a failure.

use super::{Failure, Run, say};
use crate::harness::{Dev, HarnessError, wait_for_table};
use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

const CASE: &str = "redis-suite";
const SCRIPT: &str = "e2e/redis/suite";
/// The long ones come last.
const UNITS: [&str; 23] = [
    "quit",
    "protocol",
    "multi",
    "keyspace",
    "scan",
    "expire",
    "pubsub",
    "dump",
    "sort",
    "scripting",
    "bitfield",
    "bitops",
    "type/incr",
    "type/hash",
    "type/stream-cgroups",
    "type/list",
    "type/set",
    "type/stream",
    "hyperloglog",
    "type/zset",
    "type/string",
    "type/list-2",
    "type/list-3",
];
const UNIT_WITHIN: Duration = Duration::from_secs(3600);
/// Characters of the reason for a failure.
const REASON_MAX: usize = 200;

/// Runs the case. It takes as long as the tests do, whatever the duration.
pub async fn run(_run: Run) -> Result<String, Failure> {
    let dev = Dev::start().await?;
    wait_for_table(&undb_sdk::Options::new([dev.endpoint()]), "default").await?;
    let mut rows = Vec::new();
    for unit in UNITS {
        let output = run_unit(&dev, unit).await?;
        let tally = Tally::read(&output);
        tally.explain(unit);
        say(CASE, format_args!("{unit}: {} passed, {} failed", tally.passed, tally.failed.len()));
        rows.push((unit, tally));
    }
    say(
        CASE,
        format_args!(
            "{:<20} {:>6} {:>6} {:>13} {:>7}",
            "unit", "passed", "failed", "not supported", "skipped"
        ),
    );
    let mut sum = [0; 4];
    for (unit, tally) in &rows {
        let counts =
            [tally.passed, tally.failed.len(), tally.missing.values().sum(), tally.skipped.values().sum()];
        let [passed, failed, missing, skipped] = counts;
        say(CASE, format_args!("{unit:<20} {passed:>6} {failed:>6} {missing:>13} {skipped:>7}"));
        sum.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    let [passed, failed, missing, skipped] = sum;
    if let Some((unit, _)) = rows.iter().find(|(_, tally)| tally.passed == 0) {
        return Err(Failure::Found(format!("no test of {unit} passed: it did not run")));
    }
    let figure = format!("{passed} passed, {failed} failed, {missing} not supported, {skipped} skipped");
    if failed == 0 { Ok(figure) } else { Err(Failure::Found(figure)) }
}

/// What a unit's tests came to.
#[derive(Default)]
struct Tally {
    passed: usize,
    /// By reason.
    skipped: BTreeMap<String, usize>,
    /// Names and reasons.
    failed: Vec<(String, String)>,
    /// By what is not there.
    missing: BTreeMap<String, usize>,
}

impl Tally {
    fn read(output: &str) -> Self {
        let mut tally = Self::default();
        let mut lines = output.lines().peekable();
        while let Some(line) = lines.next() {
            if line.starts_with("[ok]: ") {
                tally.passed += 1;
            } else if line.starts_with("[ignore]: ") || line.starts_with("[skip]: ") {
                let reason = line.rsplit(": ").next().unwrap_or(line);
                *tally.skipped.entry(reason.to_owned()).or_default() += 1;
            } else if let Some(name) = line.strip_prefix("[err]: ").or(line.strip_prefix("[exception]: ")) {
                let mut why = String::new();
                while let Some(more) = lines.next_if(|next| !next.starts_with('[')) {
                    why.push_str(more);
                    why.push('\n');
                }
                tally.fail(name, &why);
            }
        }
        tally
    }

    fn fail(&mut self, name: &str, why: &str) {
        match lacks(name).or_else(|| lacks(why)) {
            Some(what) => *self.missing.entry(what).or_default() += 1,
            None => {
                let mut lines = why.lines().filter(|line| !line.trim().is_empty());
                let first = lines.next().unwrap_or("no reason given");
                // The runner cuts the beginning off whatever is no assertion; then it shows it again, whole.
                let reason = lines.next().filter(|whole| whole.ends_with(first)).unwrap_or(first);
                self.failed.push((name.to_owned(), reason.trim().chars().take(REASON_MAX).collect()));
            }
        }
    }

    fn explain(&self, unit: &str) {
        for (reason, count) in &self.skipped {
            say(CASE, format_args!("{unit}: {count} skipped: {reason}"));
        }
        for (what, count) in &self.missing {
            say(CASE, format_args!("{unit}: {count} need {what}"));
        }
        for (name, reason) in &self.failed {
            say(CASE, format_args!("{unit}: FAILED {name}: {reason}"));
        }
    }
}

/// What a test wanted that is not there, from the error that it met.
fn lacks(text: &str) -> Option<String> {
    let quoted = |mark: &str| {
        let (_, rest) = text.split_once(mark)?;
        rest.split('\'').next().map(|word| word.to_uppercase())
    };
    let only = text.split_once("ERR only ").filter(|(_, rest)| rest.contains("supported by UNDB"));
    quoted("unknown command '")
        .or_else(|| quoted("unknown subcommand '"))
        .or_else(|| only.map(|(_, rest)| format!("more than {}", rest.split(" is ").next().unwrap_or(rest))))
}

async fn run_unit(dev: &Dev, unit: &str) -> Result<String, Failure> {
    let file = dev.dir().join("unit.txt");
    let mut command = Command::new(SCRIPT);
    command.args([dev.resp().rsplit(':').next().unwrap_or_default(), unit]);
    let output = std::fs::File::create(&file).map_err(HarnessError::io("making a file"))?;
    let child = command.stdin(Stdio::null()).stdout(output).kill_on_drop(true).spawn();
    let mut child = child.map_err(HarnessError::io(format!("running {SCRIPT}")))?;
    let is_over = tokio::time::timeout(UNIT_WITHIN, child.wait()).await.is_ok();
    let text = std::fs::read(&file).map_err(HarnessError::io("reading what tclsh said"))?;
    if text.is_empty() {
        return Err(Failure::Missing(
            "Redis's tests need Debian's apt-get, its source packages, and tcl".into(),
        ));
    }
    let mut text = String::from_utf8_lossy(&text).into_owned();
    if !is_over {
        text.push_str("\n[err]: the rest of the unit\nit did not end in time\n");
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_there_is_told_from_what_is_wrong() {
        let output = "[ok]: SET and GET (1 ms)\n\
            [err]: SORT works in tests/unit/x.tcl\nERR unknown command 'SORT', with args beginning with: 'a'\n\
            [err]: RENAME in tests/unit/x.tcl\nCROSSSLOT Keys in request\n\
            [err]: TTL in tests/unit/x.tcl\nExpected '1' to be equal to '2'\n    while executing\n\
            [err]: HMSET in tests/unit/x.tcl\nt 900 fields\nERR at most 900 fields\n    while executing\n\
            [ignore]: needs debug: Tag: needs:debug denied\n";
        let tally = Tally::read(output);
        assert_eq!(tally.passed, 1);
        assert_eq!(tally.skipped, BTreeMap::from([("needs:debug denied".to_owned(), 1)]));
        let missing: Vec<_> = tally.missing.keys().map(String::as_str).collect();
        assert_eq!(missing, ["SORT"]);
        let failed: Vec<_> = tally.failed.iter().map(|(_, reason)| reason.as_str()).collect();
        assert_eq!(
            failed,
            ["CROSSSLOT Keys in request", "Expected '1' to be equal to '2'", "ERR at most 900 fields"]
        );
    }
}
