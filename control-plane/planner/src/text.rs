//! Quantities in messages.

/// A size such as `1.5 GiB`.
pub(crate) fn bytes(bytes: u64) -> String {
    let units = [("PiB", 50), ("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match units.into_iter().find(|(_, shift)| bytes >> shift > 0) {
        Some((unit, shift)) => format!("{:.1} {unit}", bytes as f64 / (1_u64 << shift) as f64),
        None => format!("{bytes} B"),
    }
}

/// A count such as `1 store` or `3 stores`.
pub(crate) fn count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A fraction in percent. It is rounded up, so that a value over a limit is never shown as the limit.
pub(crate) fn percent(fraction: f64) -> u32 {
    (fraction * 100.0 - 1e-7).ceil() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_readable() {
        assert_eq!([0, 1023, 3 << 29, u64::MAX].map(bytes), ["0 B", "1023 B", "1.5 GiB", "16384.0 PiB"]);
        assert_eq!([1, 2].map(|stores| count(stores, "store")), ["1 store", "2 stores"]);
        assert_eq!([0.0, 0.8, 0.801, f64::INFINITY].map(percent), [0, 80, 81, u32::MAX]);
    }
}
