//! YAML as editors and other tools save it, and errors in the terms of the file.

use undb_spec::{Object, parse_yaml, toml_cause};

const TABLE: &str = "apiVersion: undb.io/v1alpha1\nkind: Table\nmetadata: {name: t}\nspec: {}\n";

fn objects(text: &str) -> Vec<Object> {
    let parsed = parse_yaml(text, "t.yaml").unwrap_or_else(|error| panic!("{text:?}: {error}"));
    parsed.into_iter().map(|parsed| parsed.object).collect()
}

fn refused(text: &str) -> String {
    parse_yaml(text, "t.yaml").expect_err(text).to_string()
}

fn with_spec(spec: &str) -> String {
    TABLE.replace("{}", spec)
}

#[test]
fn byte_order_marks_directives_and_line_endings_change_nothing() {
    for start in
        ["\u{feff}# tables\n---\n", "\u{feff}---\n", "%YAML 1.2\n---\n", "\u{feff}%YAML 1.1\n# c\n---\n"]
    {
        for ending in ["\n", "\r\n", "\r"] {
            let file = format!("{start}{TABLE}").replace('\n', ending);
            assert_eq!(objects(&file.repeat(2)), [objects(TABLE), objects(TABLE)].concat());
        }
    }
    assert!(refused(&format!("%YAML 1.2\r\n---\r\n{}", with_spec("{a: 1}"))).starts_with("t.yaml:6:8: "));
}

#[test]
fn quoted_numbers_are_numbers_and_local_tags_are_refused() {
    let split_at = |key: &str| with_spec(&format!("{{partitioning: {{splitKeys: [{key}]}}}}"));
    assert_eq!(objects(&split_at("!!binary aGk=")), objects(&split_at("hi")));
    let message = refused(&split_at("!binary aGk="));
    assert!(
        message.starts_with("t.yaml:4:") && message.contains("tag `!binary` is not supported"),
        "{message}"
    );
    let misspelt = with_spec("{ttl: 1, partitioning: {splitKeys: [100000000000000000000]}}");
    assert!(refused(&misspelt).contains("unknown field `ttl`"));
    let plain = objects(&with_spec("{ttlSeconds: 60, replication: {factor: 3}}"));
    assert_eq!(objects(&with_spec("{ttlSeconds: \"60\", replication: {factor: '3'}}")), plain);
}

#[test]
fn a_list_holds_objects_of_any_kind() {
    let table = objects(&with_spec("{partitioning: {splitKeys: [007, n]}}")).remove(0);
    let stores = objects(&TABLE.replace("Table", "StoreCluster")).remove(0);
    let json = format!("{{\"items\": [\n{},\n{}\n], \"kind\": \"List\"}}", table.to_json(), stores.to_json());
    assert_eq!(objects(&json), [table.clone(), stores]);
    let lines: Vec<_> = parse_yaml(&json, "t.json").expect("a list").iter().map(|item| item.line).collect();
    assert_eq!(lines, [2, 3]);

    let list = |spec: &str| format!("kind: List\nitems:\n- {}", with_spec(spec).replace('\n', "\n  "));
    assert_eq!(objects(&list("{partitioning: {splitKeys: [007, n]}}")), [table]);
    assert_eq!(objects("{kind: List, items: []}"), []);
    for (spec, start) in [
        ("{ttl: 1}", "t.yaml:6:10: items[0].spec.ttl: unknown field"),
        ("{ttlSeconds: x}", "t.yaml:6:22: items[0].spec.ttlSeconds: expected a whole number"),
        ("{replication: {factor: 2}}", "t.yaml:6:24: items[0].spec.replication.factor: 2 is not valid"),
    ] {
        let message = refused(&list(spec));
        assert!(message.starts_with(start), "{message}");
    }
}

#[test]
fn yaml_errors_name_the_cause_without_library_terms() {
    for (text, cause) in [
        (with_spec("{ttlSeconds: 1h}"), "write seconds, such as 3600"),
        (with_spec("{replication: {factor: three}}"), "expected a whole number"),
        (with_spec("{storeCluster: }"), "the value is missing"),
        (with_spec("{partitioning: {splitKeys: a}}"), "expected a list"),
        (with_spec("{partitioning: {type: Hash}}"), "`Hash` is not a valid value; use `range` or `hash`"),
        (with_spec("{partitioning: {type: [a]}}"), "expected a single word"),
        (with_spec("{quota: {bytes: [1]}}"), "for example 512Mi, but found a list"),
        (with_spec("{storeCluster: \"C:\\q\"}"), "single quotes"),
        (with_spec("&a {x: *a}"), "remove the alias"),
        (TABLE.replace("kind: ", "kind:\u{a0}"), "line 2 has a no-break space"),
        (format!("```yaml\n{TABLE}```\n"), "line 1 is a Markdown code fence"),
        ("{\"kind\": \"Table\"}\n{\"kind\": \"Table\"}\n".into(), "t.yaml:2:1: "),
    ] {
        let message = refused(&text);
        assert!(message.contains(cause), "{message}");
        for term in ["u64", "u32", "u8", "Option<", "from_str", "budget", "scalar", "variant", "enum", "<doc"]
        {
            assert!(!message.contains(term), "{message}");
        }
    }
}

#[test]
fn deep_nesting_is_refused_with_the_limit() {
    let text = with_spec(&format!("{}{}", "[".repeat(70), "]".repeat(70)));
    // The CLI parses on its main thread, which has a larger stack than a test.
    let parser = std::thread::Builder::new().stack_size(8 << 20).spawn(move || refused(&text));
    let message = parser.expect("a thread").join().expect("no panic");
    assert!(message.contains("nested more than 64 levels"), "{message}");
}

#[test]
fn toml_errors_name_the_cause_without_library_terms() {
    for (library, cause) in [
        (
            "invalid type: string \"1\", expected u16",
            "expected a whole number from 0 to 65535, but found the text \"1\"",
        ),
        (
            "invalid type: integer `1`, expected struct Tls",
            "expected a section with fields, but found integer `1`",
        ),
        ("invalid type: map, expected a sequence", "expected a list in [ ], but found a section"),
        ("duplicate key", "duplicate key"),
    ] {
        assert_eq!(toml_cause(library), cause);
    }
}

#[test]
fn refused_text_is_quoted_without_control_characters() {
    let hostile = r#""\e[31m\nx""#;
    for original in ["undb.io/v1alpha1", "Table", "t}"] {
        let end = if original == "t}" { "}" } else { "" };
        let message = refused(&TABLE.replacen(original, &format!("{hostile}{end}"), 1));
        assert!(message.contains("[31m\\nx") && !message.contains(char::is_control), "{message:?}");
    }
}
