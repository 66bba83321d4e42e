//! From a mapping and its files to elements and repeats, without a cluster.

use super::cells::Element;
use super::*;

/// The elements, followed by the unmatched endpoints and the repeats; or only the error.
fn import(mapping: &str, files: &[(&str, &[u8])]) -> Vec<String> {
    let dir = tempfile::tempdir().expect("temp dir");
    for (name, content) in files.iter().chain(&[("m.yaml", mapping.as_bytes())]) {
        std::fs::write(dir.path().join(name), content).expect("write");
    }
    let read = || -> Outcome<Vec<String>> {
        let mapping = mapping::load(&dir.path().join("m.yaml"))?;
        let names = mapping.parts.iter().map(|part| part.file.path.display().to_string()).collect();
        let audit = SharedAudit::new(Audit::new(Some(RepeatFinder::new(dir.path(), names))));
        let mut lines = Vec::new();
        for (index, part) in mapping.parts.iter().enumerate() {
            audit.lock().part = index;
            let mut elements = Elements::open(part, audit.clone())?;
            while let Some(parsed) = elements.read()? {
                lines.push(match parsed {
                    Ok((Element::Vertex(vertex), _)) => format!("{:?} {:?}", vertex.id, vertex.properties),
                    Ok((Element::Edge(edge), _)) => format!("{:?}->{:?}", edge.id.from, edge.id.to),
                    Err(rejected) => rejected.reason,
                });
            }
        }
        let repeats = audit.lock().finish()?.and_then(|repeats| repeats.report("ID", "")).unwrap_or_default();
        let repeats = repeats.lines().skip(1).map(|line| line.trim().to_owned()).collect();
        Ok([lines, mapping.unmatched_endpoints(), repeats].concat())
    };
    let lines = read().unwrap_or_else(|failure| vec![failure.to_string()]);
    lines.iter().map(|line| line.replace(&format!("{}/", dir.path().display()), "")).collect()
}

#[test]
fn columns_of_one_name_are_given_by_number() {
    let mapping = "edges: [{file: e.csv, type: K, from: {column: 1}, to: {column: 2}}]";
    let ldbc = b"Person.id|Person.id|since\n1|2|2010\n2|3|2011\n";
    let lines = import(&mapping.replace("type", "header: true, type"), &[("e.csv", ldbc)]);
    assert_eq!(lines, ["Int(1)->Int(2)", "Int(2)->Int(3)"]);
    let refusal = import(mapping, &[("e.csv", ldbc)]).remove(0);
    assert!(refusal.ends_with("use `header: true` or `header: false`"), "{refusal}");
}

#[test]
fn the_mapping_settles_what_is_ambiguous() {
    let import = |field: &str, content: &[u8]| {
        let entry = format!("{{file: v.csv, id: {{column: id}}, properties: [{{name: n}}], {field}}}");
        import(&format!("\u{feff}%YAML 1.2\n---\nvertices: [{entry}]"), &[("v.csv", content)])
    };
    let cases: [(&[u8], &str, &str); 7] = [
        (b"id,n\n1,\\N\n", "nulls: ['\\N']", "Int(1) {}"),
        (b"id,n\n1,NULL\n", "nulls: []", r#"Int(1) {"n": Text("NULL")}"#),
        (b"id\tn\n1\t\"a\n", "quote: none", r#"Int(1) {"n": Text("\"a")}"#),
        (b"id,n\n1,\"\\\"a\"\n", "escape: backslash", r#"Int(1) {"n": Text("\"a")}"#),
        (b"id,n\n1,\"a\n2,b\"\n", "allowDoubtfulRows: true", r#"Int(1) {"n": Text("a\n2,b")}"#),
        (b"id,n\n1,\xe9\n", "encoding: windows-1252", r#"Int(1) {"n": Text("é")}"#),
        (b"Title\nid,n\n1,\n", "skipLines: 1", "Int(1) {}"),
    ];
    for (content, field, vertex) in cases {
        let refusal = import("", content).remove(0);
        assert!(refusal.contains(&format!("`{field}`")), "{refusal}");
        assert_eq!(import(field, content), [vertex]);
    }
    assert_eq!(
        import("comment: '#'", &zstd::encode_all(&b"# a\nid;n\n1;\n"[..], 1).expect("zstd")),
        ["Int(1) {}"]
    );
}

#[test]
fn replaced_rows_and_unmatched_endpoints_are_reported() {
    let files: [(&str, &[u8]); 3] =
        [("a.csv", b"id\n1\n2\n"), ("b.csv", b"id\n1\n"), ("e.csv", b"a,b\n1,2\n1,2\n1,9\n")];
    let edges = "edges: [{file: e.csv, type: E, from: {column: a}, to: {column: b}}]";
    let lines = import(
        &format!(
            "vertices: [{{file: a.csv, id: {{column: id}}}}, {{file: b.csv, id: {{column: id}}}}]\n{edges}"
        ),
        &files,
    );
    let expected =
        ["b.csv:2 replaced a.csv:2 (`vertex 1`)", "e.csv:3 replaced e.csv:2 (`edge E from 1 to 2`)"];
    assert_eq!(lines[6..], expected);

    let lines =
        import(&format!("vertices: [{{file: a.csv, id: {{column: id, type: text}}}}]\n{edges}"), &files);
    assert!(lines[5].starts_with("edges[0].from has `type: int`, which matches no vertex IDs"), "{lines:?}");
}
