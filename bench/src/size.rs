//! Sizes as people write them: 16GiB, 512MiB, 1KiB, 100.

const UNITS: [(&str, u64); 4] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("", 1)];

/// The bytes of a size, which is above 0.
pub fn parse(text: &str) -> Result<u64, String> {
    let bytes = UNITS
        .iter()
        .find_map(|(name, unit)| Some((text.strip_suffix(name)?, *unit)))
        .and_then(|(number, unit)| number.trim().parse::<u64>().ok()?.checked_mul(unit));
    bytes
        .filter(|bytes| *bytes > 0)
        .ok_or_else(|| "write a whole number with KiB, MiB or GiB, as 512MiB".into())
}

/// The same back: in the largest unit that leaves no fraction.
pub fn shown(bytes: u64) -> String {
    let fits = |unit: &&(&str, u64)| bytes >= unit.1 && bytes.is_multiple_of(unit.1);
    match UNITS.iter().find(fits) {
        Some((name, unit)) if !name.is_empty() => format!("{} {name}", bytes / unit),
        _ => format!("{bytes} B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_and_shown_in_the_same_units() {
        assert_eq!(parse("16GiB"), Ok(16 << 30));
        assert_eq!(parse("4 KiB"), Ok(4096));
        assert_eq!(parse("100"), Ok(100));
        assert_eq!([16 << 30, 1536, 100, 4096].map(shown), ["16 GiB", "1536 B", "100 B", "4 KiB"]);
    }

    #[test]
    fn what_is_no_size_is_refused() {
        for text in ["", "0", "0MiB", "GiB", "-1", "1.5GiB", "4KB", "99999999999999999999", "99999999999GiB"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
