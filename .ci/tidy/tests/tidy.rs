//! What ARCHITECTURE.md promises about the tree, proven from the tree itself.

#[path = "tidy/cases.rs"]
mod cases;
#[path = "tidy/compat.rs"]
mod compat;
#[path = "tidy/error_text.rs"]
mod error_text;
#[path = "tidy/manual.rs"]
mod manual;
#[path = "tidy/monitoring.rs"]
mod monitoring;
#[path = "tidy/sdk.rs"]
mod sdk;
#[path = "tidy/store_layers.rs"]
mod store_layers;

use serde_json::Value;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Command;

const FILE_LINES_MAX: usize = 800;
/// The only way to leave a test out of the everyday command.
const SLOW_TEST: &str = r#"#[ignore = "slow: runs with --ignored, and in the scheduled run"]"#;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn packages() -> Vec<Value> {
    let out = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--format-version", "1", "--offline"])
        .current_dir(root())
        .output()
        .expect("cargo metadata runs");
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let all: Value = serde_json::from_slice(&out.stdout).expect("cargo prints JSON");
    all["packages"].as_array().expect("packages").clone()
}

fn edges(package: &Value) -> Vec<(String, bool)> {
    let deps = package["dependencies"].as_array().expect("dependencies");
    deps.iter()
        .map(|d| (d["name"].as_str().unwrap_or_default().to_string(), d["kind"].as_str() == Some("dev")))
        .collect()
}

#[test]
fn every_crate_imports_only_lower_levels() {
    // undb-features has no code, and every other crate depends on it.
    let packages: Vec<Value> = packages().into_iter().filter(|p| p["name"] != "undb-features").collect();
    let levels: HashMap<String, u64> = packages
        .iter()
        .map(|p| {
            let name = p["name"].as_str().expect("name").to_string();
            let level = p["metadata"]["level"].as_u64().unwrap_or_else(|| panic!("{name} names no level"));
            (name, level)
        })
        .collect();
    for package in &packages {
        let name = package["name"].as_str().expect("name");
        for (dep, dev) in edges(package) {
            let Some(level) = levels.get(&dep) else { continue };
            // The engine and raft share level 3 with meta and the SDK but never import one another.
            assert!(
                *level < levels[name],
                "{name} (level {}) imports {dep} (level {level}, dev: {dev})",
                levels[name]
            );
        }
    }
}

#[test]
fn libraries_stay_where_the_architecture_puts_them() {
    let owners: [(&str, &[&str]); 11] = [
        ("openraft", &["undb-raft"]),
        ("sqlx", &["undb-server"]),
        ("lsm-tree", &["undb-engine"]),
        ("sled", &["undb-engine", "undb-sdk", "undb-bench"]),
        ("clap", &["undb", "undb-import", "undb-bench", "undb-load", "undb-e2e", "undb-operator"]),
        // Others take connections from the shell; the webhook has certificates of its own, and e2e plays strangers.
        // The HTTP client of object stores must be told its provider.
        ("rustls", &["undb-runtime", "undb-operator", "undb-backup"]),
        // The import from Redis accepts a pinned certificate, which no role does.
        ("tokio-rustls", &["undb-runtime", "undb-e2e", "undb-import"]),
        ("rcgen", &["undb-operator", "undb-e2e", "undb-test-support"]),
        ("aes", &["undb-vfs"]),
        ("ring", &["undb-vfs", "undb-backup", "undb-access", "undb-keys", "undb-link"]),
        // The bench stops and continues the processes of engines.
        ("rustix", &["undb-vfs", "undb-raft", "undb-runtime", "undb-bench"]),
    ];
    for package in packages().into_iter().filter(|p| p["name"] != "undb-features") {
        let name = package["name"].as_str().expect("name");
        for (dep, dev) in edges(&package) {
            for (library, users) in owners {
                assert!(dev || dep != library || users.contains(&name), "{name} imports {library}");
            }
        }
    }
}

#[test]
fn the_sync_crates_know_no_async() {
    for package in packages() {
        let name = package["name"].as_str().expect("name");
        let synchronous = ["types", "spec", "vfs", "log", "index", "engine", "meta", "planner"];
        if !name.strip_prefix("undb-").is_some_and(|name| synchronous.contains(&name)) {
            continue;
        }
        for (dep, _) in edges(&package) {
            assert!(!["tokio", "tonic", "futures", "axum"].contains(&dep.as_str()), "{name} imports {dep}");
        }
    }
}

/// Cargo finds no test files automatically here, so one that nothing declares would never run.
#[test]
fn every_file_of_integration_tests_is_compiled() {
    let mut checked = 0;
    for package in packages() {
        let folder = Path::new(package["manifest_path"].as_str().expect("a path")).with_file_name("tests");
        let targets = package["targets"].as_array().expect("targets");
        let is_program =
            |file: &Path| targets.iter().any(|target| target["src_path"].as_str() == file.to_str());
        let main = std::fs::read_to_string(folder.join("main.rs")).unwrap_or_default();
        for entry in std::fs::read_dir(&folder).into_iter().flatten() {
            let path = entry.expect("entry").path();
            assert!(!path.join("main.rs").exists(), "{}: rename its main.rs to mod.rs", path.display());
            if path.extension().is_some_and(|e| e == "rs") || path.join("mod.rs").exists() {
                let line = format!("mod {};", path.file_stem().expect("a name").display());
                let is_declared = main.lines().any(|declared| declared == line);
                assert!(is_declared || is_program(&path), "add `{line}` to {}/main.rs", folder.display());
                checked += 1;
            }
        }
    }
    assert!(checked > 80, "only {checked} files found");
}

/// All files of the tree whose names end so.
fn files(extension: &str) -> Vec<PathBuf> {
    let (mut found, mut folders) = (Vec::new(), vec![root()]);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("a folder of the workspace") {
            let path = entry.expect("entry").path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().to_string();
            if path.is_dir() && !name.starts_with('.') && !name.starts_with("target") && name != "generated" {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == extension) {
                found.push(path);
            }
        }
    }
    found
}

#[test]
fn files_stay_short_and_begin_with_what_they_are() {
    let files = files("rs");
    assert!(files.len() > 50, "only {} sources found", files.len());
    for path in files {
        let text = std::fs::read_to_string(&path).expect("readable source");
        let lines = text.lines().count();
        assert!(lines <= FILE_LINES_MAX, "{} has {lines} lines, at most {FILE_LINES_MAX}", path.display());
        let first = text.lines().find(|l| !l.starts_with("#!")).unwrap_or_default();
        assert!(first.starts_with("//!"), "{} does not say what it is", path.display());
        let text = text.replace(SLOW_TEST, "");
        for word in ["todo!(", "unimplemented!(", "#[ignore"] {
            assert!(!text.contains(word), "{} contains {word}", path.display());
        }
    }
}

/// The lines of a source, with those of items under `#[cfg(test)]` left empty. It relies on rustfmt's indentation.
fn product_lines(source: &str) -> Vec<&str> {
    let (mut lines, mut test_indent) = (Vec::new(), None);
    for line in source.lines() {
        let (indent, line) = (line.len() - line.trim_start().len(), line.trim());
        if line == "#[cfg(test)]" {
            test_indent.get_or_insert(indent);
        }
        lines.push(if test_indent.is_some() { "" } else { line });
        if test_indent == Some(indent) && code(line).ends_with([';', ',', '}']) {
            test_indent = None;
        }
    }
    lines
}

/// A line without its comment.
fn code(line: &str) -> &str {
    if line.starts_with("//") { "" } else { line.split(" // ").next().unwrap_or_default() }
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_')
}

/// The modules that a file declares for tests only, as paths without `.rs`.
fn test_modules(path: &Path) -> Vec<PathBuf> {
    let source = std::fs::read_to_string(path).expect("readable source");
    let is_root = ["lib.rs", "main.rs", "mod.rs"].iter().any(|name| path.ends_with(name));
    let folder = if is_root { path.with_file_name("") } else { path.with_extension("") };
    let of_tests = source.lines().zip(product_lines(&source)).filter(|(_, product)| product.is_empty());
    of_tests
        .filter_map(|(line, _)| Some(folder.join(line.split_once("mod ")?.1.strip_suffix(';')?)))
        .collect()
}

/// Numbers of the lines that spawn without an owner and without a reason. It knows what is allowed, not what is
/// forbidden: so an import, an alias and a runtime's handle are found too.
fn unowned_spawns(source: &str) -> Vec<usize> {
    let lines = product_lines(source);
    let is_set = |line: &&str| words(line).any(|word| word == "JoinSet" || word == "TaskTracker");
    let sets =
        lines.iter().map(|line| code(line)).filter(is_set).flat_map(words).filter(|word| !word.is_empty());
    // What `self.spawn` does is looked at where it is defined; a `scope` has threads.
    let owners: Vec<&str> = sets.chain(["tasks", "self", "scope"]).collect();
    let is_unowned = |at: &usize| {
        let mut spawns = words(code(lines[*at])).filter(|word| ["spawn", "spawn_local"].contains(word));
        let Some(spawn) = spawns.next() else { return false };
        // A chain of calls may begin some lines above.
        let first = (0..=*at).rfind(|n| !lines[*n].starts_with('.')).unwrap_or(0);
        let chain: String = lines[first..=*at].iter().map(|line| code(line)).collect();
        let (before, after) = chain.rsplit_once(spawn).expect("found above");
        let receiver = before.strip_suffix('.').and_then(|before| words(before).last());
        let is_owned = receiver.is_some_and(|name| owners.contains(&name)) && spawns.next().is_none();
        // A definition, a thread, a process.
        let is_no_task = before.ends_with("fn ") || before.contains("thread::") || after.starts_with("()");
        let mut comment = lines[..first].iter().rev().take_while(|line| line.starts_with("//"));
        !is_owned && !is_no_task && !comment.any(|line| line.starts_with("// Detached: "))
    };
    (0..lines.len()).filter(is_unowned).map(|at| at + 1).collect()
}

/// Returns the path in the workspace and the text of each source that is not a test or a benchmark.
fn product_sources() -> Vec<(PathBuf, String)> {
    let files = files("rs");
    let mut exempt: Vec<PathBuf> = files.iter().flat_map(|path| test_modules(path)).collect();
    exempt.extend(["e2e", "bench", "test-support"].map(|name| root().join(name)));
    let mut found = Vec::new();
    for path in &files {
        let (module, name) = (path.with_extension(""), path.strip_prefix(root()).expect("of the workspace"));
        if name.iter().any(|part| part == "tests") || exempt.iter().any(|exempt| module.starts_with(exempt)) {
            continue;
        }
        found.push((name.to_owned(), std::fs::read_to_string(path).expect("readable source")));
    }
    found
}

/// `Tasks` reports a panic, and joins what it spawned; what `tokio::spawn` starts is lost in silence.
#[test]
fn a_task_outside_of_tasks_says_why() {
    let mut found = Vec::new();
    for (name, source) in product_sources() {
        found.extend(unowned_spawns(&source).iter().map(|line| format!("{}:{line}", name.display())));
    }
    assert!(found.is_empty(), "take `Tasks::spawn`, or say `// Detached: WHY` above: {found:#?}");
}

#[test]
fn a_spawn_is_found_however_it_is_spelled_and_also_below_tests() {
    for source in [
        "tokio::task::spawn(work);",
        "tokio::task::spawn_local(work);",
        "use tokio::{select, spawn as start};",
        "all.map(tokio::spawn);",
        "runtime.spawn(work);",
        "Handle::current()\n    .spawn(work);",
        "#[cfg(test)]\nmod memory;\ntokio::spawn(work);",
        "#[cfg(test)]\nfn example() {\n    one();\n    tokio::spawn(work);\n}\ntokio::spawn(work);",
    ] {
        assert_eq!(unowned_spawns(source), [source.lines().count()], "{source}");
    }
}

/// Every `path/file.rs: function` of a text.
fn places(text: &str) -> Vec<(&str, &str)> {
    let spans = text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
    spans.filter_map(|span| span.split_once(": ")).filter(|(file, _)| file.ends_with(".rs")).collect()
}

/// True when `source` has `fn function`, generic or not.
fn has_function(source: &str, function: &str) -> bool {
    let name = format!("fn {function}");
    source.match_indices(&name).any(|(at, _)| source[at + name.len()..].starts_with(['(', '<']))
}

fn assert_functions_are_there(page: &str) {
    let text = std::fs::read_to_string(root().join(page)).expect("readable page");
    let places = places(&text);
    assert!(places.len() > 20, "only {} places found: has their form changed?", places.len());
    for (file, function) in places {
        let source = std::fs::read_to_string(root().join(file));
        let source = source.unwrap_or_else(|e| panic!("{page} names {file}: {e}"));
        assert!(has_function(&source, function), "{page} names {file}: {function}, which is not there");
    }
}

#[test]
fn every_function_that_the_map_names_is_there() {
    assert_functions_are_there("ARCHITECTURE.md");
}

#[test]
fn every_test_that_a_scenario_names_is_there() {
    assert_functions_are_there("test-support/scenarios.md");
}

#[test]
fn every_bug_of_another_engine_is_in_the_name_of_a_test() {
    let read = |path: &PathBuf| std::fs::read_to_string(path).expect("a readable file");
    let page = read(&root().join("data-plane/engine/tests/README.md"));
    let source: String = files("rs").iter().map(read).collect();
    let names: Vec<_> = source.lines().filter(|line| line.trim_start().starts_with("fn ")).collect();
    let cells = page.lines().filter_map(|line| line.strip_prefix("| ")?.split('|').next());
    let bugs: Vec<_> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(bugs.len() > 30, "only {} bugs found", bugs.len());
    for bug in bugs {
        assert!(names.iter().any(|name| name.contains(bug)), "no test is named after {bug}");
    }
}

/// The headings of a page as links name them.
fn anchors(page: &str) -> Vec<String> {
    let headings =
        page.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    let kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
    headings
        .map(|text| text.to_lowercase().chars().filter(kept).collect::<String>().replace(' ', "-"))
        .collect()
}

#[test]
fn every_link_in_the_documents_leads_somewhere() {
    let pages = files("md");
    assert!(pages.len() > 8, "only {} pages found", pages.len());
    let read = |path: &Path| std::fs::read_to_string(path).expect("readable page");
    let mut links = 0;
    for page in pages {
        // Code blocks have no links, although generic Go functions look like them.
        let text: String = read(&page).split("```").step_by(2).collect();
        let targets = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        for link in targets.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            assert!(target.exists(), "{} links to {link}, which is not there", page.display());
            assert!(
                anchor.is_empty() || anchors(&read(&target)).iter().any(|known| known == anchor),
                "{} links to {link}, but no heading there is called so",
                page.display()
            );
            links += 1;
        }
    }
    assert!(links > 10, "only {links} links found: has their form changed?");
}

#[test]
fn every_page_that_a_message_or_comment_names_exists() {
    let mut checked = 0;
    for path in ["rs", "proto", "toml", "yaml", "txt", "json"].into_iter().flat_map(files) {
        let text = std::fs::read_to_string(&path).expect("readable text");
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/-_.".contains(c));
        let pages = words.map(|word| word.trim_end_matches('.'));
        for page in pages.filter(|word| word.starts_with("docs/") && word.ends_with(".md")) {
            assert!(root().join(page).exists(), "{} names {page}, which does not exist", path.display());
            checked += 1;
        }
    }
    assert!(checked > 50, "only {checked} references found");
}

/// Names of metrics in a text: between quotes in sources, between backticks in the page.
fn metric_names(text: &str, quote: char) -> std::collections::BTreeSet<String> {
    let opening = format!("{quote}undb_");
    let starts = text.match_indices(&opening).map(|(at, _)| &text[at + 1..]);
    let name = |rest: &str| {
        rest.split(|c: char| !c.is_ascii_lowercase() && c != '_').next().unwrap_or_default().to_string()
    };
    starts.map(name).filter(|name| !name.ends_with('_')).collect()
}

/// Returns the text of the pages that list the metrics.
fn metrics_reference() -> String {
    let read = |page: &str| std::fs::read_to_string(root().join(page)).expect("readable page");
    ["docs/reference/metrics.md", "docs/reference/data-path-metrics.md"].map(read).concat()
}

#[test]
fn every_metric_is_documented_and_every_documented_one_is_there() {
    let page = metrics_reference();
    let mut found = std::collections::BTreeSet::new();
    for path in files("rs") {
        found.append(&mut metric_names(&std::fs::read_to_string(path).expect("readable source"), '"'));
    }
    found.remove("undb_runtime_test_total");
    let documented = metric_names(&page, '`');
    let missing: Vec<_> = found.difference(&documented).collect();
    let gone: Vec<_> = documented.difference(&found).collect();
    assert!(
        missing.is_empty() && gone.is_empty(),
        "not documented: {missing:?}; documented but gone: {gone:?}"
    );
}
