//! Keeps the checkpoint and the file of rejected rows from overwriting anything else.

use super::checkpoint;
use crate::failure::{Failure, Outcome};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Refuses outputs that are an input or each other, under any name.
pub fn check_distinct(inputs: &[PathBuf], checkpoint: Option<&Path>, rejected: &Path) -> Outcome<()> {
    let checkpoints = checkpoint.into_iter().flat_map(|path| [path.to_owned(), checkpoint::temporary(path)]);
    let checkpoints: Vec<PathBuf> = checkpoints.collect();
    for output in checkpoints.iter().map(PathBuf::as_path).chain([rejected]) {
        let is_output = |input: &PathBuf| {
            is_same_file(if input.as_os_str() == "-" { Path::new("/dev/stdin") } else { input }, output)
        };
        if inputs.iter().any(is_output) {
            return Err(Failure::usage(format!(
                "{} is an input, but the import would overwrite it with its checkpoint or its rejected rows; \
                 choose another path for them",
                output.display()
            )));
        }
    }
    let is_rejected = |path: &PathBuf| is_same_file(path, rejected) || resolved(path) == resolved(rejected);
    if checkpoints.iter().any(is_rejected) {
        return Err(Failure::usage("--checkpoint and --rejected must name different files"));
    }
    Ok(())
}

/// Refuses a file that exists and does not start with one of the JSON `fields` that an import writes there.
pub fn check_replaceable(flag: &str, path: &Path, fields: &[&str]) -> Outcome<()> {
    if !path.is_file() {
        return Ok(());
    }
    let mut start = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(16 << 10).read_to_end(&mut start));
    read.map_err(|error| Failure::file(path, &error))?;
    let start = String::from_utf8_lossy(&start);
    if start.is_empty()
        || (start.starts_with('{') && fields.iter().all(|field| start.contains(&format!("\"{field}\":"))))
    {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{flag} would overwrite {}, which an import did not write; remove it, or choose another path",
        path.display()
    )))
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| {
        std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file).map(|meta| (meta.dev(), meta.ino()))
    };
    identity(one).is_some_and(|identity_of_one| Some(identity_of_one) == identity(other))
}

/// The path with its directory resolved. The file need not exist.
fn resolved(path: &Path) -> PathBuf {
    let directory = Path::new(".").join(path.parent().unwrap_or(Path::new("")));
    directory.canonicalize().unwrap_or(directory).join(path.file_name().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_output_can_be_an_input_or_a_file_of_the_user() {
        let dir = tempfile::tempdir().expect("temp dir");
        let at = |name: &str| dir.path().join(name);
        std::fs::write(at("in.new"), "id\n1\n").expect("write");
        std::fs::hard_link(at("in.new"), at("hard")).expect("link");
        std::os::unix::fs::symlink(at("in.new"), at("soft")).expect("link");
        let check = |checkpoint: &str, rejected: &str| {
            check_distinct(&[at("in.new")], Some(&at(checkpoint)), &at(rejected)).is_ok()
        };
        assert!(check("c", "r"));
        for name in ["in.new", "./in.new", "hard", "soft"] {
            assert!(!check(name, "r") && !check("c", name), "{name}");
        }
        assert!(!check("in", "r") && !check("c", "./c") && !check("c", "c.new"));

        let is_replaceable =
            |name: &str| check_replaceable("--rejected", &at(name), &["line", "reason"]).is_ok();
        std::fs::write(at("r"), "{\"line\":2,\"reason\":\"r\",\"row\":\"x\"}\n").expect("write");
        assert!(is_replaceable("r") && is_replaceable("absent") && !is_replaceable("in.new"));
    }
}
