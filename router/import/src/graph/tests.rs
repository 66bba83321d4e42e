//! From a mapping and its files to elements and warnings, without a cluster.

use super::cells::Element;
use super::*;

/// The elements, followed by the warnings; or only the error.
fn import(mapping: &str, files: &[(&str, &[u8])]) -> Vec<String> {
    let dir = tempfile::tempdir().expect("temp dir");
    for (name, content) in files.iter().chain(&[("m.yaml", mapping.as_bytes())]) {
        std::fs::write(dir.path().join(name), content).expect("write");
    }
    let read = || -> Outcome<Vec<String>> {
        let (mapping, audit) = (mapping::load(&dir.path().join("m.yaml"))?, SharedAudit::default());
        let mut lines = Vec::new();
        for part in &mapping.parts {
            let mut elements = Elements::open(part, audit.clone())?;
            while let Some(parsed) = elements.read()? {
                lines.push(match parsed {
                    Ok((Element::Vertex(vertex), _)) => format!("{:?} {:?}", vertex.id, vertex.properties),
                    Ok((Element::Edge(edge), _)) => format!("{:?}->{:?}", edge.id.from, edge.id.to),
                    Err(rejected) => rejected.reason,
                });
            }
        }
        let warnings = audit.lock().warnings();
        Ok([lines, mapping.warnings(), warnings].concat())
    };
    let lines = read().unwrap_or_else(|failure| vec![failure.to_string()]);
    lines.iter().map(|line| line.replace(&format!("{}/", dir.path().display()), "")).collect()
}

#[test]
fn columns_of_one_name_are_given_by_number() {
    let mapping = "edges: [{file: e.csv, type: K, from: {column: 1}, to: {column: 2}}]";
    let ldbc = b"Person.id|Person.id|since\n1|2|2010\n2|3|2011\n";
    let mut lines = import(mapping, &[("e.csv", ldbc)]);
    assert!(lines.pop().is_some_and(|warning| warning.contains("was taken as the header")));
    assert_eq!(lines, ["Int(1)->Int(2)", "Int(2)->Int(3)"]);
    let refusal = import(mapping, &[("e.csv", b"1,2\n2,3\n")]).remove(0);
    assert!(refusal.ends_with("use `header: true` or `header: false`"), "{refusal}");
}

#[test]
fn the_mapping_settles_what_is_ambiguous() {
    let import = |field: &str, content: &[u8]| {
        let entry = format!("{{file: v.csv, id: {{column: id}}, properties: [{{name: n}}], {field}}}");
        import(&format!("\u{feff}%YAML 1.2\n---\nvertices: [{entry}]"), &[("v.csv", content)])
    };
    let cases: [(&[u8], &str, &str); 6] = [
        (b"id,n\n1,\\N\n", "nulls: ['\\N']", "Int(1) {}"),
        (b"id,n\n1,NULL\n", "nulls: []", r#"Int(1) {"n": Text("NULL")}"#),
        (b"id\tn\n1\t\"a\n", "quote: none", r#"Int(1) {"n": Text("\"a")}"#),
        (b"id,n\n1,\"\\\"a\"\n", "escape: backslash", r#"Int(1) {"n": Text("\"a")}"#),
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
fn replaced_rows_and_edges_without_an_endpoint_are_reported() {
    let files: [(&str, &[u8]); 3] =
        [("a.csv", b"id\n1\n2\n"), ("b.csv", b"id\n1\n"), ("e.csv", b"a,b\n1,2\n1,2\n1,9\n")];
    let edges = "edges: [{file: e.csv, type: E, from: {column: a}, to: {column: b}}]";
    let lines = import(
        &format!(
            "vertices: [{{file: a.csv, id: {{column: id}}}}, {{file: b.csv, id: {{column: id}}}}]\n{edges}"
        ),
        &files,
    );
    let warnings: Vec<_> = lines[6..].iter().filter_map(|line| line.split(';').next()).collect();
    let expected = [
        "1 row replaced an earlier vertex with the same ID (first at b.csv:2, ID 1)",
        "1 row replaced an earlier edge with the same type, endpoints and rank (first at e.csv:3)",
        "1 edge had an endpoint that is not a vertex of this import (first at e.csv:4, ID 9)",
    ];
    assert_eq!(warnings, expected);
    assert!(!import(edges, &files).concat().contains("not a vertex"));

    let lines =
        import(&format!("vertices: [{{file: a.csv, id: {{column: id, type: text}}}}]\n{edges}"), &files);
    assert!(lines[5].starts_with("edges[0].from has `type: int`, which matches no vertex IDs"), "{lines:?}");
}
