//! Keeps the manual short, and keeps older cluster levels on its upgrade pages.

use super::{files, root};

/// Words are counted as `wc -w` counts them.
const MANUAL_WORDS_MAX: usize = 125_000;
const WRITTEN_PAGE_WORDS_MAX: usize = 2_000;
const GENERATED_PAGES: [&str; 4] =
    ["reference/cli.md", "reference/configuration.md", "reference/crds.md", "reference/redis-commands.md"];

/// Returns the path below `docs` and the text of each page.
fn pages() -> Vec<(String, String)> {
    let mut pages = Vec::new();
    for path in files("md") {
        if let Ok(name) = path.strip_prefix(root().join("docs")) {
            pages.push((name.display().to_string(), std::fs::read_to_string(&path).expect("readable page")));
        }
    }
    assert!(pages.len() > 50, "only {} pages found", pages.len());
    pages
}

#[test]
fn the_manual_and_its_written_pages_stay_short() {
    let mut total = 0;
    for (name, text) in pages() {
        let words = text.split_whitespace().count();
        let is_short = words <= WRITTEN_PAGE_WORDS_MAX || GENERATED_PAGES.contains(&name.as_str());
        assert!(
            is_short,
            "docs/{name} has {words} words, at most {WRITTEN_PAGE_WORDS_MAX}; split its topics"
        );
        total += words;
    }
    assert!(
        total <= MANUAL_WORDS_MAX,
        "the manual has {total} words, at most {MANUAL_WORDS_MAX}; remove repetition"
    );
}

#[test]
fn only_the_upgrade_pages_name_a_cluster_level() {
    for (name, text) in pages().into_iter().filter(|(name, _)| !name.starts_with("operate/upgrade")) {
        let text = text.to_lowercase();
        let words: Vec<&str> = text.split_whitespace().collect();
        for phrase in words.windows(3) {
            let names_level = phrase[0] != "optimisation"
                && phrase[1] == "level"
                && phrase[2].starts_with(|c: char| c.is_ascii_digit());
            assert!(!names_level, "docs/{name} says `{}`; move that to an upgrade page", phrase.join(" "));
        }
    }
}
