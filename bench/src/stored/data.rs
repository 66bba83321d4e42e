//! The data sets. All but the Debian package index are generated from a fixed seed.

use crate::Result;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use serde_json::json;
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Keys and values, in the order in which they are written. No key occurs twice.
pub type Records = Vec<(Bytes, Bytes)>;

const LISTS_DIR: &str = "/var/lib/apt/lists";
const APT_HELPER: &str = "/usr/lib/apt/apt-helper";
const VALUE_BYTES_MIN: f64 = 300.0;
const VALUE_BYTES_MAX: f64 = 8000.0;
const WORDS: usize = 20_000;

/// One record per package, as in `examples/debian-packages`.
pub fn debian_packages(named: &[PathBuf]) -> Result<Records> {
    let mut files = named.to_vec();
    if files.is_empty() {
        let listed = std::fs::read_dir(LISTS_DIR).into_iter().flatten().flatten().map(|entry| entry.path());
        files.extend(listed.filter(|path| path.to_string_lossy().contains("_Packages")));
        files.sort();
    }
    let (mut records, mut seen) = (Records::new(), HashSet::new());
    for file in &files {
        let text = read_index(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
        records.extend(stanzas(&text).filter(|(key, _)| seen.insert(key.clone())));
    }
    if records.is_empty() {
        return Err(
            "found no Debian packages; run `apt-get update`, or name a Packages file with --packages".into(),
        );
    }
    Ok(records)
}

fn read_index(file: &Path) -> Result<String> {
    if !file.extension().is_some_and(|end| ["gz", "lz4", "xz", "zst"].iter().any(|known| end == *known)) {
        return Ok(std::fs::read_to_string(file)?);
    }
    let output = Command::new(APT_HELPER).arg("cat-file").arg(file).output();
    let output = output.map_err(|error| format!("{APT_HELPER}: {error}; decompress the file first"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

fn stanzas(text: &str) -> impl Iterator<Item = (Bytes, Bytes)> {
    text.split("\n\n").filter_map(|stanza| {
        let field = |name: &str| stanza.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let key = format!("{}/{}/{}", field("Package:")?, field("Version:")?, field("Architecture:")?);
        Some((key.into(), format!("{}\n", stanza.trim_matches('\n')).into()))
    })
}

/// Records with random keys. Their sizes are spread evenly on a logarithmic scale.
fn generate(total_bytes: u64, mut value: impl FnMut(&mut StdRng, &str, usize) -> Vec<u8>) -> Records {
    let (mut rng, mut records, mut bytes) = (StdRng::seed_from_u64(1), Records::new(), 0);
    while bytes < total_bytes {
        let id = format!("{:032x}", rng.random::<u128>());
        let len = VALUE_BYTES_MIN * (VALUE_BYTES_MAX / VALUE_BYTES_MIN).powf(rng.random());
        let (key, value) = (format!("order/{id}"), value(&mut rng, &id, len as usize));
        bytes += (key.len() + value.len()) as u64;
        records.push((key.into(), value.into()));
    }
    records
}

pub fn incompressible(total_bytes: u64) -> Records {
    generate(total_bytes, |rng, _, len| {
        let mut value = vec![0; len];
        rng.fill_bytes(&mut value);
        value
    })
}

/// Orders with random ids and numbers, and with text whose words have Zipf frequencies.
pub fn documents(total_bytes: u64) -> Records {
    let mut rng = StdRng::seed_from_u64(2);
    let vocabulary: Vec<String> = (0..WORDS).map(|_| word(&mut rng)).collect();
    let text = |rng: &mut StdRng, words: usize| {
        let ranks = (0..words).map(|_| (WORDS as f64).powf(rng.random()) as usize - 1);
        ranks.map(|rank| vocabulary[rank].as_str()).collect::<Vec<_>>().join(" ")
    };
    generate(total_bytes, |rng, id, len| {
        let status = ["open", "paid", "shipped"][rng.random_range(0..3)];
        let head = json!({
            "id": id,
            "customer": {"name": text(rng, 2), "email": format!("{}@example.com", text(rng, 1))},
            "status": status,
            "created_at": rng.random_range(1_600_000_000..1_800_000_000u64),
        });
        let mut document = format!(r#"{{"order":{head},"items":["#);
        while document.len() < len {
            let words = rng.random_range(2..9);
            let (sku, title) = (rng.random_range(0..1_000_000), text(rng, words));
            let (quantity, cents) = (rng.random_range(1..6), rng.random_range(100..20_000));
            document += &format!(
                r#"{{"sku":"SKU-{sku:06}","title":"{title}","quantity":{quantity},"cents":{cents}}},"#
            );
        }
        format!("{}]}}", document.trim_end_matches(',')).into_bytes()
    })
}

fn word(rng: &mut StdRng) -> String {
    let syllables = rng.random_range(1..5);
    let mut letter = |letters: &[u8]| char::from(letters[rng.random_range(0..letters.len())]);
    (0..syllables).flat_map(|_| [letter(b"tnshrdlcmwfgypb"), letter(b"eeaaoiu")]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_json_of_the_stated_sizes() {
        for (_, value) in documents(200_000) {
            assert!((300..8200).contains(&value.len()), "{} bytes", value.len());
            serde_json::from_slice::<serde_json::Value>(&value).expect("JSON");
        }
    }

    #[test]
    fn a_stanza_is_stored_under_its_package_version_and_architecture() {
        let stanza = "Package: a\nVersion: 1\nArchitecture: all\n";
        let records: Records = stanzas(&format!("{stanza}\nPackage: incomplete\n")).collect();
        assert_eq!(records, [(Bytes::from("a/1/all"), Bytes::from(stanza))]);
    }
}
