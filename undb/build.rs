//! Finds the commit that is being built, and gives it to the compiler as `BUILD_COMMIT`.
//!
//! Only `undb` and `undb-operator` run this script, because Cargo compiles a crate and all its dependents again whenever
//! its script runs. The script reads Git's files itself, because `cargo install --git` works without the program `git`.
//!
//! The commit is that of the Git checkout, whether or not it has uncommitted changes. Without a checkout, as in a source
//! archive, it is `unknown`. To override it, set `UNDB_COMMIT` during the build to at most 64 letters, digits and the
//! characters `._+-`. A full hash is shortened to eight digits.

use std::path::{Path, PathBuf};
use std::process::Command;

const SHORT_HASH_DIGITS: usize = 8;

#[cfg_attr(test, allow(dead_code, reason = "the library includes this file only to run its tests"))]
fn main() {
    println!("cargo::rerun-if-env-changed=UNDB_COMMIT");
    let given = std::env::var_os("UNDB_COMMIT").unwrap_or_default();
    let mut watched = Vec::new();
    let commit = match given.to_str() {
        // Relative paths stay right if several checkouts share a target directory.
        Some("") => commit_of_checkout(Path::new(".."), &mut watched).unwrap_or_else(|| "unknown".into()),
        Some(name) if is_valid_name(name) => name.to_owned(),
        _ => {
            println!(
                "cargo::error=UNDB_COMMIT must be at most 64 letters, digits and . _ + -, not {given:?}"
            );
            return;
        }
    };
    for path in watched {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    let shown = if is_full_hash(&commit) { &commit[..SHORT_HASH_DIGITS] } else { commit.as_str() };
    println!("cargo::rustc-env=BUILD_COMMIT={shown}");
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= 64 && name.chars().all(|c| c.is_ascii_alphanumeric() || "._+-".contains(c))
}

fn is_full_hash(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && text.chars().all(|c| c.is_ascii_hexdigit())
}

fn read(path: &Path) -> Option<String> {
    Some(std::fs::read_to_string(path).ok()?.trim_end().to_owned())
}

/// Returns the commit of the checkout at `root`, and adds the paths that change with the commit to `watched`.
///
/// A repository further up does not count: it is another project, in which a source archive was unpacked. Only paths that
/// exist are watched, because Cargo runs the script in every build if one is missing.
fn commit_of_checkout(root: &Path, watched: &mut Vec<PathBuf>) -> Option<String> {
    let mut git_dir = root.join(".git");
    // In a worktree or a submodule, `.git` is a file that names the directory.
    if let Some(link) = read(&git_dir) {
        watched.push(git_dir);
        git_dir = root.join(link.strip_prefix("gitdir: ")?);
    }
    let common_dir = read(&git_dir.join("commondir")).map_or(git_dir.clone(), |path| git_dir.join(path));
    if common_dir.join("reftable").is_dir() {
        // Only Git itself can read this binary format.
        watched.extend([git_dir.join("reftable"), common_dir.join("reftable")]);
        let output = Command::new("git").arg("--git-dir").arg(git_dir).args(["rev-parse", "HEAD"]).output();
        let hash = String::from_utf8(output.ok()?.stdout).ok()?.trim_end().to_owned();
        return is_full_hash(&hash).then_some(hash);
    }
    let head = read(&git_dir.join("HEAD"))?;
    watched.push(git_dir.join("HEAD"));
    let hash = match head.strip_prefix("ref: ") {
        Some(branch) => commit_of_branch(&common_dir, branch, watched)?,
        None => head,
    };
    is_full_hash(&hash).then_some(hash)
}

fn commit_of_branch(common_dir: &Path, branch: &str, watched: &mut Vec<PathBuf>) -> Option<String> {
    let file = common_dir.join(branch);
    // A packed branch has no file. Its next commit creates one, which changes the nearest directory that exists.
    watched.extend(file.ancestors().find(|path| path.exists()).map(Path::to_owned));
    read(&file).or_else(|| {
        let packed = read(&common_dir.join("packed-refs"))?;
        let mut entries = packed.lines().filter_map(|line| line.split_once(' '));
        entries.find(|(_, name)| *name == branch).map(|(hash, _)| hash.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "1111111111111111111111111111111111111111";
    const NEW: &str = "2222222222222222222222222222222222222222";

    /// Writes the files, and checks the commit and the watched paths of the checkout in the directory `source`.
    fn check(files: &[(&str, &str)], commit: Option<&str>, watched: &[&str]) {
        let dir = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            std::fs::write(path, format!("{text}\n")).expect("a file");
        }
        let mut found = Vec::new();
        assert_eq!(commit_of_checkout(&dir.path().join("source"), &mut found).as_deref(), commit);
        let resolve = |path: PathBuf| path.canonicalize().expect("a watched path exists");
        let expected = watched.iter().map(|name| resolve(dir.path().join(name)));
        assert_eq!(Vec::from_iter(found.into_iter().map(resolve)), Vec::from_iter(expected));
    }

    #[test]
    fn a_branch_is_read_from_its_file_or_else_from_the_packed_list() {
        let list = format!("# pack-refs with: peeled\n{NEW} refs/heads/fix/a2\n{OLD} refs/heads/fix/a");
        let head = ("source/.git/HEAD", "ref: refs/heads/fix/a");
        let packed = ("source/.git/packed-refs", list.as_str());
        let (other, own) = (("source/.git/refs/heads/main", NEW), ("source/.git/refs/heads/fix/a", NEW));
        check(&[head, packed, other], Some(OLD), &[head.0, "source/.git/refs/heads"]);
        check(&[head, packed, own], Some(NEW), &[head.0, own.0]);
    }

    #[test]
    fn a_detached_head_is_the_commit() {
        check(&[("source/.git/HEAD", NEW)], Some(NEW), &["source/.git/HEAD"]);
    }

    #[test]
    fn a_worktree_has_its_own_head() {
        let link = ("source/.git", "gitdir: ../main/.git/worktrees/source");
        let head = ("main/.git/worktrees/source/HEAD", "ref: refs/heads/fix");
        let common = ("main/.git/worktrees/source/commondir", "../..");
        let branch = ("main/.git/refs/heads/fix", NEW);
        check(&[link, head, common, branch, ("main/.git/HEAD", OLD)], Some(NEW), &[link.0, head.0, branch.0]);
    }

    #[test]
    fn an_archive_inside_another_repository_has_no_commit() {
        check(&[(".git/HEAD", OLD), ("source/Cargo.toml", "")], None, &[]);
    }

    #[test]
    fn a_given_name_cannot_break_the_version_line() {
        assert!(is_valid_name(NEW) && is_valid_name("1.2-rc+local"));
        assert!(!is_valid_name("two words") && !is_valid_name("a\nb") && !is_valid_name(&"a".repeat(65)));
    }
}
