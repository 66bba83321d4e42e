//! Files as people save them, from the command line to the records, without a cluster.

use super::super::{Args, resume, rows_of};
use super::*;
use clap::Parser;
use std::io::Write;

const CLEAN: &str = "id,name\n1,Zoë\n2,\"Doe, Jane\"\n";
const RECORDS: [&str; 2] = [r#"1={"id":"1","name":"Zoë"}"#, r#"2={"id":"2","name":"Doe, Jane"}"#];

#[derive(Parser)]
struct Command {
    #[command(flatten)]
    args: Args,
}

fn plan(dir: &Path, files: &[(&str, &[u8])], flags: &str) -> Plan {
    let mut words: Vec<String> =
        ["import"].into_iter().chain(flags.split_whitespace()).map(Into::into).collect();
    for (name, content) in files {
        std::fs::write(dir.join(name), content).expect("write");
        words.push(dir.join(name).display().to_string());
    }
    let args = Command::try_parse_from(words).expect("valid flags").args;
    let (rows, options) = (rows_of(&args).expect("valid flags"), args.format_flags.options());
    Plan {
        ttl: args.ttl,
        repeats_dir: (!args.last_wins).then(|| dir.into()),
        allows_incomplete: args.allow_incomplete,
        files: args.file,
        format: args.format,
        options,
        rows,
        rows_path: args.rows,
        partitioning: Partitioning::Range,
        uses_hash_tags: false,
        restores_names: false,
    }
}

/// The remaining rows, followed by the repeats.
fn rest(mut source: Source) -> Outcome<Vec<String>> {
    let (text, mut lines) = (|bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned(), Vec::new());
    while let Some(row) = source.next_row()? {
        lines.push(match row {
            Ok(row) => format!("{}={}", text(&row.key.hash), text(&row.value)),
            Err(rejected) => format!("line {}: {}: {}", rejected.line, rejected.reason, text(&rejected.row)),
        });
    }
    let repeats = source.finish()?.repeats.report("key", "").unwrap_or_default();
    lines.extend(repeats.lines().skip(1).map(|line| line.trim().to_owned()));
    Ok(lines)
}

/// Like [`rest`], or only the error.
fn import_all(files: &[(&str, &[u8])], flags: &str) -> Vec<String> {
    let dir = tempfile::tempdir().expect("temp dir");
    let read = Source::open(plan(dir.path(), files, flags)).and_then(rest);
    let lines = read.unwrap_or_else(|failure| vec![format!("refused: {failure}")]);
    lines.iter().map(|line| line.replace(&format!("{}/", dir.path().display()), "")).collect()
}

fn import(name: &str, content: impl AsRef<[u8]>, flags: &str) -> Vec<String> {
    import_all(&[(name, content.as_ref())], flags)
}

fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(content).and_then(|()| encoder.finish()).expect("compressed")
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

/// The text in each encoding and compression that is detected.
fn encoded(text: &str) -> Vec<Vec<u8>> {
    let marked = format!("\u{feff}{text}");
    let (start, end) = text.as_bytes().split_at(5);
    vec![
        text.into(),
        marked.clone().into(),
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
        utf16(text, u16::to_le_bytes),
        [gzip(start), gzip(end)].concat(),
        gzip(&utf16(&marked, u16::to_le_bytes)),
        [start, end].map(|part| zstd::encode_all(part, 1).expect("compressed")).concat(),
    ]
}

#[test]
fn csv_as_people_save_it_gives_the_records_of_a_clean_file() {
    for text in [
        CLEAN,
        &CLEAN.replace('\n', "\r\n"),
        &CLEAN.replace('\n', "\r"),
        &format!("{CLEAN}\x1a"),
        "id;name\n1;Zoë\n2;Doe, Jane",
        "id\tname\n1\tZoë\n2\tDoe, Jane\n",
        "\"id\"|\"name\"\n\"1\"|\"Zoë\"\n2|Doe, Jane\n",
        "sep=:\r\nid:name\r\n1:Zoë\r\n2:Doe, Jane\r\n",
        "\n,\nid,name\n\n1,Zoë\n  \n2,\"Doe, Jane\"\n,\n,,\n",
        "id, name\n1, Zoë\n2, \"Doe, Jane\"\n",
        "id  ,name\u{a0}\n1   ,Zoë  \n2   ,\"Doe, Jane\" \n",
        "id,name,\n1,Zoë,\n2,\"Doe, Jane\",\n",
        "name,,id\nZoë,,1\n\"Doe, Jane\",,2\n",
    ] {
        for content in encoded(text) {
            assert_eq!(import("a.csv", content, "--key id"), RECORDS, "{text:?}");
        }
    }
    for name in ["a.TSV", "a.csv.gz", "a.txt", "a"] {
        assert_eq!(import(name, CLEAN, "--key ID"), RECORDS, "{name}");
    }
}

#[test]
fn json_as_people_save_it_gives_the_records_of_a_clean_file() {
    let [one, two] = [r#"{"id":1,"s":"} \"é"}"#, r#"{"id":2,"o":{"a":[1]}}"#];
    let indented =
        |json: &str| format!("{:#}", serde_json::from_str::<serde_json::Value>(json).expect("JSON"));
    for text in [
        format!("{one}\n{two}\n"),
        format!("\r\n {one}\r\n \r\n{two}"),
        format!("{one},\r{two}\r"),
        format!("[{one},{two}]"),
        format!("[\n{one},\n{two}\n]\n"),
        format!("[{one}]\n[]\n[{two}]\n"),
        format!("[\n{},\n{}\n]", indented(one), indented(two)),
        format!("{}\n{}\n", indented(one), indented(two)),
    ] {
        for (content, name) in encoded(&text).into_iter().zip(["a.json", "a.jsonl.gz", "a"].iter().cycle()) {
            assert_eq!(
                import(name, content, "--key id"),
                [format!("1={one}"), format!("2={two}")],
                "{text:?}"
            );
        }
    }
}

#[test]
fn an_ambiguous_file_is_refused_with_its_line_and_the_flag_that_settles_it() {
    let cases: [(&[u8], &str, &str, &[&str]); 13] = [
        (
            b"id,n\n1,\"5 inch\n2,b\n",
            "a.csv:2: a quote is never closed",
            "--quote none",
            &["1=\"5 inch", "2=b"],
        ),
        (
            b"id\tn\n1\t\"Come\n2\t\"Go\n",
            "a.csv:2: a quote is not closed until line 3",
            "--quote none",
            &["1=\"Come", "2=\"Go"],
        ),
        (
            b"id,n\n1,\"Heroes\" (live)\n",
            "a.csv:2: text follows a closing quote",
            "--quote none",
            &["1=\"Heroes\" (live)"],
        ),
        (
            b"id,n\n1,\"a \\\"b\\\"\"\n2,c\\,\\\nd\\t\\\\N\n",
            "a.csv:2: text follows",
            "--escape backslash",
            &["1=a \"b\"", "2=c,\nd\t\\N"],
        ),
        (
            b"id,n\n1,\"a \\\"b\\\"\"\n2,C:\\temp\\new\n3,\"x,\\\\y\\n\"\n",
            "a.csv:2: text follows",
            "--escape spark",
            &["1=a \"b\"", "2=C:\\temp\\new", "3=x,\\y\\n"],
        ),
        (
            b"id,n\n1,a\nn,id\n",
            "a.csv:3: the row looks like the header",
            "--allow-doubtful-rows",
            &["1=a", "n=id"],
        ),
        (b"id,n,m\n1,a,b\nID,x,N\n", "a.csv:3: the row looks like the header", "", &[]),
        (
            b"id,n\nM\xfcller,K\xf6ln\n",
            "a.csv:2: the text is not UTF-8",
            "--encoding windows-1252",
            &["Müller=Köln"],
        ),
        (b"Report; May\r\n\r\nid,n\r\n1,a\r\n", "a.csv has no column `id`", "--skip-lines 2", &["1=a"]),
        (b"id,n\n1,\"NULL\"\n2,NULL\n", "a.csv:3: `NULL` in column 2", "--no-null", &["1=NULL", "2=NULL"]),
        (b"id,n\n1,\\N\n", "a.csv:2: `\\N` in column 2", "--no-null", &["1=\\N"]),
        (b"id,n,n\n1,a,b\n", "a.csv:1: more than one column is named `n` (columns 2 and 3)", "", &[]),
        (b"", "a.csv is empty", "", &[]),
    ];
    for (content, cause, flag, records) in cases {
        let refusal = import("a.csv", content, "--key id --value n").remove(0);
        assert!(refusal.starts_with(&format!("refused: {cause}")) && refusal.contains(flag), "{refusal}");
        if !flag.is_empty() {
            assert_eq!(import("a.csv", content, &format!("--key id --value n {flag}")), records);
        }
    }
}

#[test]
fn a_damaged_or_foreign_file_is_refused_with_the_cause() {
    let compressed = gzip(CLEAN.as_bytes());
    let cases: [(&str, &[u8], &str); 11] = [
        ("a.csv", &compressed[..compressed.len() - 6], "corrupt or truncated"),
        ("a.csv", b"\xff\xfei\0d\0\n\0\x00\xd8", "not valid UTF-16LE"),
        ("a.csv", b"PK\x03\x04rest", "a workbook"),
        ("a.csv", b"{\"id\":1,\"n\":2}\n", "use --format jsonl"),
        ("a.csv", b"id,n,n\n1,a,b\n", "--header --columns"),
        ("a.csv", b"1,Ada\n2,Bob\n", "--no-header"),
        ("a.csv", b"i\x1b]0;d,n\n1,a\n", "its header has `i\\x1b]0;d`"),
        ("a.json", b"[{\"id\":1},\n{\"id\":2}", "a.json:1: the JSON array is never closed"),
        ("a.json", b"[\n{\"id\":1", "a.json:2: the JSON object is never closed"),
        ("a.json", b"[{\"id\":1},\n2]", "a.json:2: expected a JSON object"),
        ("a.json", b"[{\n\"id\":1 2\n}]", "a.json:2: invalid JSON"),
    ];
    for (name, content, cause) in cases {
        let refusal = import(name, content, "--key id").remove(0);
        assert!(refusal.starts_with("refused: ") && refusal.contains(cause), "{refusal}");
    }
    let refusal = import("a.jsonl", "\n{\"id\": 1}\n", "").remove(0);
    assert!(refusal.starts_with("refused: a.jsonl:2: ") && refusal.contains("--key COLUMN"), "{refusal}");
}

#[test]
fn flags_describe_headers_nulls_comments_and_spaces() {
    for (content, flags, record) in [
        ("1,Ada\n", "--key 1 --no-header", r#"1={"1":"1","2":"Ada"}"#),
        ("1,Ada\n", "--key id --no-header --columns id,name", r#"1={"id":"1","name":"Ada"}"#),
        ("id,n,n\n1,a,b\n", "--key id --header --columns id,x,y", r#"1={"id":"1","x":"a","y":"b"}"#),
        ("id,n,n\n1,a,b\n", "--key id --value 3", "1=b"),
        ("0,1\na,b\n", "--key 0 --value 1 --header", "a=b"),
        ("id,2019\na,7\n", "--key id --value 2019", "a=7"),
        (",id\n0,a\n", "--key id", r#"a={"1":"0","id":"a"}"#),
        (
            "id,a,b,c\n1,\\N,\"\\N\",NULL\n",
            "--key id --null \\N",
            r#"1={"a":null,"b":"\\N","c":"NULL","id":"1"}"#,
        ),
        ("# it's \"a\nid,n\n#\n1,'a,b'\n", "--key id --value n --comment # --quote single", "1=a,b"),
        ("id,n\n1, a \n", "--key id --value n", "1= a "),
        ("id,n\n1, a \n", "--key id --value n --trim", "1=a"),
        ("id, n\n1, a \n", "--key id --value n --trim=false", "1= a "),
        ("id,n\n1,12\" single\n", "--key id --value n", "1=12\" single"),
        ("id,n\n1,\"a\rb\"\n", "--key id --value n", "1=a\rb"),
        ("id;price, EUR\n1;2,50\n", "--key id --value 2", "1=2,50"),
    ] {
        assert_eq!(import("a.csv", content, flags), [record], "{content:?} {flags}");
    }
    assert_eq!(
        import("a.csv", b"id,n\n1,\xff\n", "--key id --encoding binary"),
        [r#"1={"id":"1","n_base64":"/w=="}"#]
    );
    for content in ["1,Ada\n2,Bob\n", "ada,london\nbob,leeds\n"] {
        let refusal =
            "refused: a.csv:1: the first row could be a header or data; use `--header` or `--no-header`";
        assert_eq!(import("a.csv", content, "--key 1"), [refusal]);
    }
}

#[test]
fn a_rejected_row_has_its_line_and_its_text() {
    let content = "a,b,c\r\n\r\n1,\"Doe,\r\nJane\"\r\n,,x\r\n\r\n1,2,3,4\r\n";
    let rejected = [
        "line 3: 2 columns, but the header has 3: 1,\"Doe,\r\nJane\"",
        "line 5: the key is empty: ,,x",
        "line 7: 4 columns, but the header has 3: 1,2,3,4",
    ];
    assert_eq!(import("a.csv", content, "--key {a}/{b}"), rejected);
    let long = format!("{},\"x\"", "k".repeat(KEY_BYTES_MAX));
    assert!(import("a.csv", format!("id,n\n{long}\n"), "--key id")[0].ends_with(&long));
    let lines = import("a.jsonl", "{\"id\":1\n{\"id\":2}\n", "--key id");
    assert!(lines[0].starts_with("line 1: not a JSON object") && lines[1] == "2={\"id\":2}", "{lines:?}");
}

#[test]
fn doubtful_rows_are_refused_unless_they_are_allowed() {
    for (content, rows, cause) in [
        ("id\n1\nid\n", 2, "a.csv:3: the row looks like the header"),
        ("id,n\n1,\"a\n2,b\n3,c\"\n", 1, "a.csv:2: quotes join 3 lines"),
        ("id,n,m\n1,a,\n2,Doe, Jane,\n", 2, "a.csv:3: the row has more cells than the others"),
        ("id,n\n1,2\nTotal,2\n", 2, "a.csv:3: the last row looks like a total"),
    ] {
        let refusal = import("a.csv", content, "--key id").remove(0);
        assert!(refusal.starts_with(&format!("refused: {cause}")), "{refusal}");
        assert_eq!(import("a.csv", content, "--key id --allow-doubtful-rows").len(), rows);
    }
    assert_eq!(import("a.csv", "id,n\n1,a\n\u{feff}id,n\n2,b\n", "--key id --value n"), ["1=a", "2=b"]);
    assert!(import("a.csv", "a,b;c\n", "--key 1 --no-header")[0].contains("could be `,` or `;`"));
}

#[test]
fn a_repeated_key_is_named_unless_the_last_row_is_meant_to_win() {
    let content = "id,n\n1,a\n1,a\n2,c\n1,d\n";
    let repeats = ["a.csv:3 replaced a.csv:2 (`1`)", "a.csv:5 replaced a.csv:3 (`1`)"];
    assert_eq!(import("a.csv", content, "--key id")[4..], repeats);
    assert_eq!(import("a.csv", content, "--key id --last-wins").len(), 4);
    let records = ["a", "a", "b"].map(|value| format!("{{\"key\":\"k\",\"value\":\"{value}\"}}\n")).concat();
    assert_eq!(import("a.jsonl", records, "")[3..], ["a.jsonl:3 replaced a.jsonl:2 (`k`)"]);
}

#[test]
fn records_need_no_version_and_take_a_ttl() {
    let dir = tempfile::tempdir().expect("temp dir");
    let lines = br#"{"key":"a","value_base64":"/wAB"}
        {"key":"b","value":"","expire_at_ms":7,"version":1}"#;
    let mut source = Source::open(plan(dir.path(), &[("a.jsonl", lines)], "--ttl 1h")).expect("opens");
    for (value, expiry) in
        [(&b"\xff\0\x01"[..], Expiry::After(Duration::from_secs(3600))), (b"", Expiry::AtMs(7))]
    {
        let row = source.next_row().expect("read").expect("a row").expect("a record");
        assert_eq!((&row.value[..], row.options.expiry), (value, expiry));
    }
}

#[test]
fn an_export_is_not_read_with_a_key_column() {
    let json = r#"{"key":"k","value":"v","version":1}"#;
    for (name, content) in
        [("a.jsonl", json), ("a.csv", "key,sort_key,value,expire_at_ms,kind,base64\nk,,v,,0,\n")]
    {
        assert!(import(name, content, "--key key --value value")[0].contains("omit --key"));
        assert_eq!(import(name, content, "--key key --value value --allow-doubtful-rows"), ["k=v"]);
    }
    assert_eq!(import("a.jsonl", r#"{"key":"k","value":"v"}"#, "--key key --value value"), ["k=v"]);
}

#[test]
fn zstd_may_have_the_largest_window() {
    let mut encoder = zstd::Encoder::new(Vec::new(), 1).expect("an encoder");
    encoder.write_all(CLEAN.as_bytes()).and_then(|()| encoder.flush()).expect("compressed");
    let mut frame = encoder.finish().expect("compressed");
    // This byte is the window descriptor. An encoder with such a window would allocate it.
    frame[5] = (31 - 10) << 3;
    assert!(zstd::decode_all(&frame[..]).is_err());
    assert_eq!(import("a.csv.zst", frame, "--key id"), RECORDS);
}

#[test]
fn each_of_several_files_has_its_own_format() {
    let files: [(&str, &[u8]); 3] =
        [("a.csv", b"id,n\n1,a\n"), ("b.tsv", b"n\tid\nb\t2\n"), ("c.json", br#"[{"id":1,"n":"c"}]"#)];
    assert_eq!(
        import_all(&files, "--key id --value n"),
        ["1=a", "2=b", "1=c", "c.json:1 replaced a.csv:2 (`1`)"]
    );
    let dir = tempfile::tempdir().expect("temp dir");
    assert!(Source::open(plan(dir.path(), &[files[0], ("d.csv", b"key\n")], "--key id")).is_err());
}

#[tokio::test]
async fn an_import_resumes_at_any_batch_unless_an_earlier_row_has_changed() {
    let dir = tempfile::tempdir().expect("temp dir");
    let rows: String = (0..1100).map(|i| format!("{},\"two\nlines\"\r\n", i % 1000)).collect();
    let (csv, json) = (format!("id,text\n{rows}"), b"{\"id\":7}\n{\"id\":\"last\"}");
    let plan_for = |csv: &str, flags: &str| {
        plan(dir.path(), &[("a.csv.gz", &gzip(csv.as_bytes())), ("b.jsonl", json)], flags)
    };
    let open = || Source::open(plan_for(&csv, "--key id")).expect("opens");
    let (all, mut batches) = (rest(open()).expect("reads"), open().batches());
    let (mut checkpoint, mut sizes) = (Checkpoint::default(), Vec::new());
    // `plan_for` writes the files again, so this source must have finished reading them.
    let mut read = Vec::new();
    while let Some(batch) = batches.recv().await {
        read.push(batch.expect("reads"));
    }
    for batch in read {
        sizes.push((batch.file, batch.row_count));
        (checkpoint.rows, checkpoint.digest) = (checkpoint.rows + batch.row_count, batch.end.digest);
        let (source, start) = resume(plan_for(&csv, "--key id"), Some(checkpoint.clone())).expect("opens");
        assert_eq!(rest(source).expect("reads"), all[checkpoint.rows as usize..]);
        assert_eq!(start, checkpoint);
    }
    assert_eq!(sizes, [(0, 500), (0, 500), (0, 100), (1, 2)]);
    for (csv, flags) in [
        (csv.replace("\n550,", "\n551,"), "--key id"),
        (csv.replace("text", "note"), "--key id"),
        ("id,text\n".to_owned(), "--key id"),
        (csv.clone(), "--key id --null x"),
        (csv.clone(), "--key id --ttl 1h"),
    ] {
        let (_, start) = resume(plan_for(&csv, flags), Some(checkpoint.clone())).expect("opens");
        assert_eq!(start, Checkpoint::default());
    }
}

#[test]
fn a_header_is_not_guessed() {
    let content = "alpha,NA\nbeta,2\ngamma,3\n";
    assert!(import("a.csv", content, "--key 1 --value 2")[0].contains("could be a header or data"));
    assert_eq!(import("a.csv", content, "--key 1 --value 2 --header"), ["beta=2", "gamma=3"]);
    assert_eq!(import("a.csv", content, "--key 1 --value 2 --no-header"), ["alpha=NA", "beta=2", "gamma=3"]);
}

#[test]
fn rows_can_be_wrapped_in_an_object() {
    let pages =
        "{\"r\":{\"data\":[{\"id\":1},{\"id\":2}]}}\n{\"r\":{\"data\":[]}}\n{\"r\":{\"data\":[{\"id\":3}]}}";
    let records = [1, 2, 3].map(|id| format!("{id}={{\"id\":{id}}}"));
    assert_eq!(import("a.json", pages, "--key id --rows r.data"), records);
    assert!(
        import("a.json", pages, "--key id --rows r")[0].contains("a.json:1: the object has no array at `r`")
    );
}

#[test]
fn exported_csv_gives_its_records_back() {
    let texts: [&[u8]; 12] = [
        b"a",
        b"=1+1",
        b"'",
        b"''a",
        b" a ",
        b"a,\"b\"\n;\t",
        b"\r\n",
        b"\xff\0",
        b"NULL",
        b"\\N",
        "\u{feff}a\n\u{feff}".as_bytes(),
        b"\n\n",
    ];
    let record = |(at, text): (usize, &&'static [u8])| {
        let record = undb_sdk::Record {
            value: (*text).into(),
            expire_at_ms: at as u64,
            kind: 16,
            ..Default::default()
        };
        (Key::new(*text, &text[1..]), record)
    };
    let records: Vec<_> = texts.iter().enumerate().map(record).collect();
    let rows: String = records.iter().map(|(key, record)| csv::encode(key, record) + "\n").collect();
    let (dir, content) =
        (tempfile::tempdir().expect("temp dir"), format!("{}\n{rows}", csv::COLUMNS.join(",")));
    let mut source = Source::open(plan(dir.path(), &[("a.csv", content.as_bytes())], "")).expect("opens");
    for (key, record) in records {
        let row = source.next_row().expect("read").expect("a row").expect("a record");
        let expiry = if record.expire_at_ms == 0 {
            undb_sdk::Expiry::Never
        } else {
            undb_sdk::Expiry::AtMs(record.expire_at_ms)
        };
        assert_eq!(
            (row.key, row.value, row.options.expiry, row.options.kind),
            (key, record.value, expiry, 16)
        );
    }
    assert!(source.next_row().expect("read").is_none());
    let failed = [content.as_bytes(), crate::export::Format::Csv.failure_mark()].concat();
    assert!(import("a.csv", failed, "")[0].contains("a quote is never closed"));
}
