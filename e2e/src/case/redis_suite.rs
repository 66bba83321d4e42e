//! Redis's own tests against the proxy of `undb dev`: its source package from Debian, its runner in external
//! mode, unit by unit.
//!
//! The runner stops where a server lacks a command outside of a test, so two are left out of it: FUNCTION FLUSH
//! before each unit, and CONFIG SET, which chooses encodings that only redis-server has. Cluster mode leaves out what
//! needs several keys without a hash tag, which a Redis Cluster refuses as we do.

use super::{Failure, Run, say};
use crate::harness::{Dev, HarnessError, wait_for_table};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

const CASE: &str = "redis-suite";
/// The long one last.
const UNITS: [&str; 9] =
    ["quit", "protocol", "multi", "keyspace", "scan", "expire", "type/incr", "type/hash", "type/string"];
const UNIT_WITHIN: Duration = Duration::from_secs(600);
/// Characters of the reason for a failure.
const REASON_MAX: usize = 200;
/// Tests that fail only after they have gone on without what is not there: a part of their names, and what they want.
const IMPLICIT_NEEDS: [(&str, &str); 3] =
    [("script timeout", "EVAL"), ("MULTI with config error", "CONFIG SET"), ("sanitize dump", "DUMP")];

/// Runs the case. It takes as long as the tests do, whatever the duration.
pub async fn run(_run: Run) -> Result<String, Failure> {
    let source = source().await?;
    let dev = Dev::start().await?;
    wait_for_table(&undb_sdk::Options::new([dev.endpoint()]), "default").await?;
    let mut rows = Vec::new();
    for unit in UNITS {
        let output = run_unit(&source, &dev, unit).await?;
        let tally = Tally::read(&output);
        tally.explain(unit);
        say(CASE, format_args!("{unit}: {} passed, {} failed", tally.passed, tally.failed.len()));
        rows.push((unit, tally));
    }
    say(
        CASE,
        format_args!(
            "{:<12} {:>6} {:>6} {:>13} {:>7}",
            "unit", "passed", "failed", "not supported", "skipped"
        ),
    );
    let mut sum = [0; 4];
    for (unit, tally) in &rows {
        let counts = [tally.passed, tally.failed.len(), tally.missing.values().sum(), tally.skipped];
        let [passed, failed, missing, skipped] = counts;
        say(CASE, format_args!("{unit:<12} {passed:>6} {failed:>6} {missing:>13} {skipped:>7}"));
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
    skipped: usize,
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
                tally.skipped += 1;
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
    if let Some((_, what)) = IMPLICIT_NEEDS.iter().find(|(name, _)| text.contains(name)) {
        return Some((*what).to_owned());
    }
    if text.contains("CROSSSLOT") {
        return Some("several keys without a common hash tag".into());
    }
    let only = text.split_once("ERR only ").filter(|(_, rest)| rest.contains("supported by UNDB"));
    quoted("unknown command '")
        .or_else(|| quoted("unknown subcommand '"))
        .or_else(|| only.map(|(_, rest)| format!("more than {}", rest.split(" is ").next().unwrap_or(rest))))
}

async fn run_unit(source: &Path, dev: &Dev, unit: &str) -> Result<String, Failure> {
    let (host, port) = dev.resp().rsplit_once(':').unwrap_or(("127.0.0.1", dev.resp()));
    let file = dev.dir().join("unit.txt");
    let mut command = Command::new("tclsh");
    command.current_dir(source).arg("tests/test_helper.tcl");
    command.args(["--host", host, "--port", port, "--single", &format!("unit/{unit}")]);
    command.args(["--cluster-mode", "--durable", "--ignore-encoding", "--ignore-digest", "--clients", "1"]);
    // DEBUG, replicas and memory limits are redis-server's own.
    command.args(["--tags", "-needs:debug -needs:repl -needs:config-maxmemory -needs:reset -slow"]);
    let output = std::fs::File::create(&file).map_err(HarnessError::io("making a file"))?;
    let child = command.stdin(Stdio::null()).stdout(output).kill_on_drop(true).spawn();
    let mut child = child.map_err(HarnessError::io("running tclsh"))?;
    let is_over = tokio::time::timeout(UNIT_WITHIN, child.wait()).await.is_ok();
    let text = std::fs::read(&file).map_err(HarnessError::io("reading what tclsh said"))?;
    // Colours are only for terminals, but the runner does not ask.
    let mut text = without_colours(&String::from_utf8_lossy(&text));
    if !is_over {
        text.push_str("\n[err]: the rest of the unit\nit did not end in time\n");
    }
    Ok(text)
}

fn without_colours(text: &str) -> String {
    let mut parts = text.split("\u{1b}[");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |shown, part| shown + part.split_once('m').map_or(part, |(_, rest)| rest))
}

/// The unpacked source package; fetched once, with a package list of its own.
async fn source() -> Result<PathBuf, Failure> {
    let dir = std::env::temp_dir().join("undb-e2e-redis-suite");
    let script = r#"
set -e
mkdir -p "$0/lists/partial" "$0/cache/archives/partial" && cd "$0"
if [ ! -e ready ]; then
    . /etc/os-release
    echo "deb-src http://deb.debian.org/debian $VERSION_CODENAME main" > sources.list
    apt="apt-get -qq -o Dir::Etc::sourcelist=$0/sources.list -o Dir::Etc::sourceparts=- -o Dir::State::lists=$0/lists -o Dir::Cache=$0/cache"
    $apt update
    $apt source --download-only redis
    mkdir -p source && tar xf redis_*.orig.tar.gz -C source --strip-components 1
    sed -i 's/^    r function flush$/    catch {r function flush}/' source/tests/support/server.tcl
    sed -i 's/^proc r {args} {$/&\n    if {[string equal -nocase [lrange $args 0 1] "config set"]} { return OK }/' source/tests/test_helper.tcl
    touch ready
fi
command -v tclsh
"#;
    let mut command = Command::new("bash");
    command.args(["-c", script]).arg(&dir).stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await.map_err(HarnessError::io("running bash"))?;
    if output.status.success() {
        return Ok(dir.join("source"));
    }
    let why = String::from_utf8_lossy(&output.stderr);
    let why = why.lines().last().unwrap_or("tclsh is not in PATH").to_owned();
    Err(Failure::Missing(format!("Redis's tests need Debian's apt-get, its source packages, and tcl: {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_there_is_told_from_what_is_wrong() {
        let output = "\u{1b}[0;32m[ok]\u{1b}[0m: SET and GET (1 ms)\n\
            [err]: LPUSH works in tests/unit/x.tcl\nERR unknown command 'LPUSH', with args beginning with: 'a'\n\
            [err]: RENAME in tests/unit/x.tcl\nCROSSSLOT Keys in request\n\
            [err]: EXEC and script timeout in tests/unit/x.tcl\nExpected '2' to match 'BUSY'\n\
            [err]: TTL in tests/unit/x.tcl\nExpected '1' to be equal to '2'\n    while executing\n\
            [err]: HMSET in tests/unit/x.tcl\nt 900 fields\nERR at most 900 fields\n    while executing\n\
            [ignore]: needs debug: Tag: needs:debug denied\n";
        let tally = Tally::read(&without_colours(output));
        assert_eq!((tally.passed, tally.skipped), (1, 1));
        let missing: Vec<_> = tally.missing.keys().map(String::as_str).collect();
        assert_eq!(missing, ["EVAL", "LPUSH", "several keys without a common hash tag"]);
        let failed: Vec<_> = tally.failed.iter().map(|(_, reason)| reason.as_str()).collect();
        assert_eq!(failed, ["Expected '1' to be equal to '2'", "ERR at most 900 fields"]);
    }
}
