//! Reads CSV files of load into hourly series. An error names the file and the line.
//!
//! A trace is a CSV file of at most 128 MiB, with a column of times and one or more columns of rates.

use super::time::TimeFormat;
use csv::StringRecord;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use undb_planner::{Hour, Series};

/// A file is held in memory while it is read.
const FILE_BYTES_MAX: u64 = 128 << 20;
const SPAN_DAYS_MAX: u32 = 3650;
const GAPS: [&str; 7] = ["", "nan", "null", "none", "na", "n/a", "-"];
/// Columns that number or annotate the rows.
const IGNORED_COLUMNS: [&str; 6] = ["", "id", "index", "label", "anomaly", "is_anomaly"];

/// Where the times and the values are in each file.
#[derive(clap::Args, Default)]
pub struct Layout {
    /// Name of the column of times [default: the first column of dates, or one named like "time", or else the first]
    #[arg(long, value_name = "NAME")]
    time_column: Option<String>,
    /// Name of the column of values [default: "value", or else every column of numbers]
    #[arg(long, value_name = "NAME")]
    value_column: Option<String>,
    /// Format of the times, as a strftime pattern [default: a common date format or a Unix time]
    #[arg(long, value_name = "PATTERN")]
    time_format: Option<String>,
}

/// One series of load.
#[derive(Debug)]
pub struct Trace {
    /// Printable, and safe in a Markdown table.
    pub name: String,
    pub load: Series,
}

/// Reads the visible `.csv` files of a directory, in the order of their names.
pub fn read_directory(dir: &Path, layout: &Layout) -> Result<Vec<Trace>, String> {
    let shown = |path: &Path| printable(&path.to_string_lossy());
    let paths = std::fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> =
        paths.map_err(|error| format!("cannot read the directory {}: {error}", shown(dir)))?;
    paths.retain(|path| {
        // Archives from macOS have a binary `._NAME.csv` for each file.
        let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        let is_csv = path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("csv"));
        is_csv && !is_hidden && !path.is_dir()
    });
    paths.sort();
    if paths.is_empty() {
        return Err(format!("{} has no .csv files; name the directory that holds the traces", shown(dir)));
    }
    let mut traces = Vec::new();
    for path in paths {
        let bytes = read_file(&path).map_err(|problem| format!("{}: {problem}", shown(&path)))?;
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let read = parse(&name, &bytes, layout);
        traces.extend(read.map_err(|Problem(line, problem)| format!("{}:{line}: {problem}", shown(&path)))?);
    }
    Ok(traces)
}

/// What is wrong on a line.
#[derive(Debug)]
struct Problem(u64, String);

/// The rows of a file, each with its line number.
struct Rows {
    /// The column names. If the file has no header, they are the column numbers from 1.
    names: Vec<String>,
    rows: Vec<(u64, StringRecord)>,
}

fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    let metadata = std::fs::metadata(path).map_err(|error| error.to_string())?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        return Err(format!("a trace must be a regular file of at most {} MiB", FILE_BYTES_MAX >> 20));
    }
    std::fs::read(path).map_err(|error| error.to_string())
}

fn parse(name: &str, bytes: &[u8], layout: &Layout) -> Result<Vec<Trace>, Problem> {
    let file = Rows::read(&without_byte_order_mark(bytes))?;
    let time_column = file.time_column(layout)?;
    let value_columns = file.value_columns(layout, time_column)?;
    let hours = file.hours(time_column, layout)?;
    let trace = |column: &usize| {
        let name =
            if value_columns.len() > 1 { format!("{name}:{}", file.names[*column]) } else { name.into() };
        Ok(Trace { name: printable(&name).replace('|', "\\|"), load: file.series(*column, &hours)? })
    };
    value_columns.iter().map(trace).collect()
}

impl Rows {
    fn read(bytes: &[u8]) -> Result<Self, Problem> {
        let delimiter = delimiter(bytes);
        let mut builder = csv::ReaderBuilder::new();
        builder.has_headers(false).flexible(true).delimiter(delimiter).comment(Some(b'#'));
        let (mut rows, mut lines): (Vec<(u64, StringRecord)>, _) =
            (Vec::new(), Lines { bytes, offset: 0, line: 1 });
        for record in builder.from_reader(bytes).into_byte_records() {
            let record = record.map_err(|error| Problem(lines.line, error.to_string()))?;
            let line = lines.of_record_at(record.position().map_or(0, |position| position.byte() as usize));
            let mut record = StringRecord::from_byte_record(record).map_err(|_| {
                Problem(line, "the line is not UTF-8 text; convert or decompress the file".into())
            })?;
            record.trim();
            if record.iter().all(str::is_empty) || (rows.is_empty() && record[0].starts_with("sep=")) {
                continue;
            }
            if delimiter == b';' {
                record = record.iter().map(with_decimal_point).collect();
            }
            if let Some((_, first)) = rows.first().filter(|(_, first)| first.len() != record.len()) {
                return Err(Problem(
                    line,
                    format!(
                        "expected {} fields as on the first line, but found {}",
                        first.len(),
                        record.len()
                    ),
                ));
            }
            rows.push((line, record));
        }
        let has_header = rows.first().is_some_and(|(_, first)| {
            first.iter().all(|field| field.parse::<f64>().is_err() && !is_date(field))
        });
        let header = has_header.then(|| rows.remove(0).1);
        let Some((_, first)) = rows.first() else {
            return Err(Problem(1, "the file has no rows; it needs a time and a value on each line".into()));
        };
        let names = match header {
            Some(header) => header.iter().map(String::from).collect(),
            None => (1..=first.len()).map(|number| number.to_string()).collect(),
        };
        Ok(Self { names, rows })
    }

    fn column_named(&self, name: &str) -> Result<usize, Problem> {
        let missing = || {
            Problem(
                1,
                format!("no column is named {}; the columns are {}", quoted(name), self.listed_names()),
            )
        };
        self.names.iter().position(|found| found.eq_ignore_ascii_case(name)).ok_or_else(missing)
    }

    fn listed_names(&self) -> String {
        self.names.iter().take(20).map(|name| quoted(name)).collect::<Vec<_>>().join(", ")
    }

    fn time_column(&self, layout: &Layout) -> Result<usize, Problem> {
        if let Some(name) = &layout.time_column {
            return self.column_named(name);
        }
        // A date is the best evidence, since a column of values may have a name such as `response_time`.
        let with_date = self.rows[0].1.iter().position(is_date);
        let is_time = |name: &String| ["time", "date"].iter().any(|word| name.to_lowercase().contains(word));
        let exact = ["timestamp", "time", "ts"].iter().find_map(|name| self.column_named(name).ok());
        Ok(with_date.or(exact).or_else(|| self.names.iter().position(is_time)).unwrap_or(0))
    }

    fn value_columns(&self, layout: &Layout, time_column: usize) -> Result<Vec<usize>, Problem> {
        let named = match &layout.value_column {
            Some(name) => Some(self.column_named(name)?),
            None => self.column_named("value").ok(),
        };
        let is_candidate = |column: &usize| match named {
            Some(named) => *column == named,
            None => {
                !IGNORED_COLUMNS.contains(&self.names[*column].to_lowercase().as_str())
                    && self
                        .rows
                        .iter()
                        .any(|(_, row)| !is_gap(&row[*column]) && row[*column].parse::<f64>().is_ok())
            }
        };
        let columns: Vec<usize> =
            (0..self.names.len()).filter(|column| *column != time_column).filter(is_candidate).collect();
        if columns.is_empty() {
            let names = self.listed_names();
            return Err(Problem(
                1,
                format!("found no column of values among {names}; set --time-column and --value-column"),
            ));
        }
        Ok(columns)
    }

    /// The hour of each row.
    fn hours(&self, column: usize, layout: &Layout) -> Result<Vec<Hour>, Problem> {
        let format = match &layout.time_format {
            Some(pattern) => TimeFormat::Pattern(pattern),
            None => TimeFormat::detect(self.rows.iter().map(|(_, row)| &row[column]))
                .map_err(|problem| Problem(self.rows[0].0, format!("{problem}; set --time-format")))?,
        };
        let (mut hours, mut times, mut first_repeat) = (Vec::new(), BTreeSet::new(), None);
        for (line, row) in &self.rows {
            let text = || quoted(&row[column]);
            let unreadable = || {
                Problem(
                    *line,
                    format!(
                        "cannot read {} as a time; correct it, or set --time-format or --time-column",
                        text()
                    ),
                )
            };
            let unix_ms = format.parse(&row[column]).ok_or_else(unreadable)?;
            if !times.insert(unix_ms) {
                first_repeat.get_or_insert(*line);
            }
            let span_ms = times.last().zip(times.first()).map_or(0, |(last, first)| last - first);
            if Hour::containing(span_ms).0 > SPAN_DAYS_MAX * 24 {
                return Err(Problem(
                    *line,
                    format!(
                        "{} is more than {SPAN_DAYS_MAX} days from an earlier row; correct the time",
                        text()
                    ),
                ));
            }
            hours.push(Hour::containing(unix_ms));
        }
        // A few repeats are normal, as when daylight saving time ends.
        match first_repeat.filter(|_| times.len() * 3 <= hours.len() * 2) {
            Some(line) => Err(Problem(line, "times repeat throughout the file; give each series its own file or column, and keep the date and the time in one column".into())),
            None => Ok(hours),
        }
    }

    /// The hourly means of a column.
    fn series(&self, column: usize, hours: &[Hour]) -> Result<Series, Problem> {
        let mut sums: BTreeMap<Hour, (f64, f64)> = BTreeMap::new();
        for ((line, row), hour) in self.rows.iter().zip(hours).filter(|((_, row), _)| !is_gap(&row[column])) {
            let value = row[column].parse::<f64>().ok().filter(|value| (0.0..=1e30).contains(value)).ok_or_else(|| {
                let (text, name) = (quoted(&row[column]), quoted(&self.names[column]));
                Problem(*line, format!("{text} in column {name} is not a number from 0 to 1e30; leave a missing value empty"))
            })?;
            let (sum, count) = sums.entry(*hour).or_default();
            *sum += value;
            *count += 1.0;
        }
        if sums.is_empty() {
            return Err(Problem(
                self.rows[0].0,
                format!("column {} has no values", quoted(&self.names[column])),
            ));
        }
        Ok(sums.into_iter().map(|(hour, (sum, count))| (hour, sum / count)).collect())
    }
}

/// Counts lines. The reader's own position is at the end of the previous record, before any blank lines and comments.
struct Lines<'a> {
    bytes: &'a [u8],
    offset: usize,
    line: u64,
}

impl Lines<'_> {
    /// Offsets must come in ascending order.
    fn of_record_at(&mut self, offset: usize) -> u64 {
        let mut is_comment = false;
        while let Some(byte) = self.bytes.get(self.offset) {
            is_comment = *byte != b'\n' && (is_comment || (self.offset >= offset && *byte == b'#'));
            if self.offset >= offset && !is_comment && !b"\r\n".contains(byte) {
                break;
            }
            self.line += u64::from(*byte == b'\n');
            self.offset += 1;
        }
        self.line
    }
}

/// Removes the mark, and converts the UTF-16 that Windows programs write to UTF-8.
fn without_byte_order_mark(bytes: &[u8]) -> Cow<'_, [u8]> {
    let Some(wide) = bytes.strip_prefix(b"\xff\xfe") else {
        return bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes).into();
    };
    let units: Vec<u16> = wide.as_chunks().0.iter().map(|pair| u16::from_le_bytes(*pair)).collect();
    String::from_utf16_lossy(&units).into_bytes().into()
}

/// The delimiter of the first row, which may be Excel's `sep=;`. Quoted text does not count.
fn delimiter(bytes: &[u8]) -> u8 {
    let is_content = |line: &&[u8]| !line.trim_ascii().is_empty() && !line.starts_with(b"#");
    let first_line = bytes.split(|byte| *byte == b'\n').find(is_content).unwrap_or_default();
    let is_used = |delimiter: &u8| {
        first_line.split(|byte| *byte == b'"').step_by(2).any(|part| part.contains(delimiter))
    };
    b"\t;".iter().copied().find(is_used).unwrap_or(b',')
}

/// Spreadsheets separate fields with semicolons where numbers have a decimal comma.
fn with_decimal_point(field: &str) -> String {
    Some(field.replace(',', "."))
        .filter(|number| number.parse::<f64>().is_ok())
        .unwrap_or_else(|| field.into())
}

fn is_gap(field: &str) -> bool {
    GAPS.iter().any(|gap| field.eq_ignore_ascii_case(gap))
}

/// Whether a field is a calendar date, even an ambiguous one.
fn is_date(field: &str) -> bool {
    field.parse::<f64>().is_err()
        && TimeFormat::detect([field].into_iter()).map_or(true, |format| format.parse(field).is_some())
}

fn printable(text: &str) -> String {
    text.escape_debug().to_string()
}

fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(40).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<(String, Vec<Option<f64>>)> {
        let traces = parse("t", text.as_bytes(), &Layout::default()).expect("readable");
        traces
            .into_iter()
            .map(|trace| (trace.name, trace.load.iter().map(|(_, value)| value).collect()))
            .collect()
    }

    #[test]
    fn rows_are_averaged_by_the_hour_whatever_the_layout() {
        for text in [
            "TimeStamp,Value,Label\n\"2020-01-01T00:00:00Z\",1,0\n2020-01-01T00:30:00Z,3,1\n2020-01-01T02:00:00Z,0,0",
            "\u{feff}rps;host;when\r\n0;a;2020-01-01 02:10\r\nNaN;a;2020-01-01 01:00\r\n\r\n2;a;2020-01-01 00:00\r\n",
            "# exported\n0\t2\n3600\t\n7200\t0\n",
            "sep=;\r\ntime;value\r\n0;1,5\r\n60;2,5\r\n7200;0\r\n",
            "\u{feff}# exported\ntime\tvalue\n0\t2\n7200\t0\n",
            "sep=,\ntime,\"reads; all\"\n0,2\n7200,0\n",
            "time,\"reads; all\"\n0,2\n7200,0\n",
            ",response_time,ts\n1,2,1577836800000\n2,0,1577844000000\n",
        ] {
            assert_eq!(read(text), [("t".into(), vec![Some(2.0), None, Some(0.0)])], "{text}");
        }
        let two = read("time,a|b,\u{1b}c\n0,1,2\n");
        assert_eq!(two, [("t:a\\|b".into(), vec![Some(1.0)]), ("t:\\u{1b}c".into(), vec![Some(2.0)])]);
    }

    #[test]
    fn utf_16_is_read_and_hidden_files_are_skipped() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let wide: Vec<u8> =
            "\u{feff}time,value\r\n0,7\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(dir.path().join("web.CSV"), wide).expect("written");
        std::fs::write(dir.path().join("._web.CSV"), b"\0\x05\x16\x07\xff").expect("written");
        let traces = read_directory(dir.path(), &Layout::default()).expect("readable");
        assert_eq!((traces.len(), traces[0].load.get(Hour(0))), (1, Some(7.0)));
    }

    #[test]
    fn bad_input_is_refused_with_its_line() {
        let cases: [(&[u8], u64, &str); 12] = [
            (b"", 1, "no rows"),
            (b"time,value\n", 1, "no rows"),
            (b"time,host\n0,a\n", 1, "no column of values"),
            (b"time,value\n0,\n", 2, "has no values"),
            (b"time,value\n0,1\n60\n", 3, "expected 2 fields"),
            (b"time,value\r\n0,1\r\n\r\n# note\r\n60,many\r\n", 5, "\"many\" in column \"value\""),
            (b"time,value\n0,1\n60,-1\n", 3, "not a number from 0"),
            (b"time,value\n0,1\n60,\xff\n", 3, "not UTF-8"),
            (b"time,value\n2020-01-01,1\n2020-13-01,1\n", 3, "cannot read \"2020-13-01\""),
            (b"time,value\n2020-01-01,1\n2200-01-01,1\n", 3, "more than 3650 days"),
            (b"time,value\n01/02/2020,1\n02/02/2020,1\n", 2, "--time-format"),
            (b"time,host,value\n0,a,1\n0,b,2\n60,a,1\n60,b,2\n", 3, "times repeat"),
        ];
        for (bytes, line, expected) in cases {
            let problem = parse("t", bytes, &Layout::default()).expect_err(expected);
            assert!(problem.0 == line && problem.1.contains(expected), "{expected}: {problem:?}");
        }
    }
}
