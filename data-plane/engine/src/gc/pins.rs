//! Who may still read an old pointer: scans and snapshots. A file found dead at moment n is deleted once every
//! pin from before n is gone, except the pins whose view is older than the file.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Debug, Default)]
struct Open {
    next: u64,
    /// Each pin, with the moment at which its view was open, or `u64::MAX` if it may still open one.
    numbers: BTreeMap<u64, u64>,
    /// The pins of snapshot reads.
    of_snapshots: BTreeSet<u64>,
}

/// The pins of a store.
#[derive(Clone, Debug, Default)]
pub struct Pins(Arc<Mutex<Open>>);

impl Pins {
    /// Keeps every file that is alive now, until dropped.
    ///
    /// IMPORTANT: pin first, then take the view of the index, or a file may die in between.
    pub fn pin(&self) -> Pin {
        let mut open = self.0.lock();
        let number = open.next;
        open.next += 1;
        open.numbers.insert(number, u64::MAX);
        Pin { pins: self.clone(), number }
    }

    /// This moment: pins from before it have smaller numbers.
    pub fn moment(&self) -> u64 {
        self.0.lock().next
    }

    /// Returns true if a pin may need a file that did not exist at the moment `absent`, and was found dead at the moment `dead`.
    pub fn retain(&self, absent: u64, dead: u64) -> bool {
        self.0.lock().numbers.range(..dead).any(|(_, viewed)| *viewed >= absent)
    }

    /// The same, but only for the pins of snapshot reads. Other readers are brief, or have limits of their own.
    pub fn retain_for_snapshot(&self, absent: u64, dead: u64) -> bool {
        let open = self.0.lock();
        open.of_snapshots
            .range(..dead)
            .filter_map(|number| open.numbers.get(number))
            .any(|viewed| *viewed >= absent)
    }

    /// Pins that are open.
    pub fn len(&self) -> usize {
        self.0.lock().numbers.len()
    }

    /// True when none is open.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// One pin.
#[derive(Debug)]
pub struct Pin {
    pins: Pins,
    number: u64,
}

impl Pin {
    /// Says that the holder has opened its only view. Files that are created from now on are not retained.
    pub fn exempt_later_files(self) -> Self {
        let mut open = self.pins.0.lock();
        let viewed = open.next;
        open.next += 1;
        open.numbers.insert(self.number, viewed);
        drop(open);
        self
    }

    /// Counts what it retains as the cost of snapshot reads.
    pub fn count_as_snapshot(&self) {
        self.pins.0.lock().of_snapshots.insert(self.number);
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut open = self.pins.0.lock();
        open.numbers.remove(&self.number);
        open.of_snapshots.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_passes_when_the_pins_before_it_are_gone() {
        let pins = Pins::default();
        let before = pins.pin();
        let moment = pins.moment();
        let after = pins.pin();
        assert!(pins.retain(0, moment));
        drop(before);
        assert!(!pins.retain(0, moment));
        drop(after);
        assert!(pins.is_empty());
    }

    #[test]
    fn a_pin_retains_only_the_files_that_may_be_older_than_its_view() {
        let pins = Pins::default();
        let pin = pins.pin();
        let before_view = pins.moment();
        assert!(pins.retain(before_view, pins.moment()));
        let pin = pin.exempt_later_files();
        assert!(
            pins.retain(before_view, pins.moment()) && !pins.retain_for_snapshot(before_view, pins.moment())
        );
        pin.count_as_snapshot();
        assert!(pins.retain_for_snapshot(before_view, pins.moment()));
        assert!(!pins.retain(pins.moment(), pins.moment()));
    }
}
