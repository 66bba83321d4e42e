//! A flash translation layer that maps pages and collects garbage greedily. It is pure.

/// The number of write streams that the host can use.
const STREAMS: usize = 4;
/// Garbage collection writes the pages of all streams to one erase unit of its own.
const RELOCATION: usize = STREAMS;
const UNMAPPED: u32 = u32::MAX;

#[derive(Default)]
struct EraseUnit {
    /// The logical page that was written to each physical page since the last erase.
    owners: Vec<u32>,
    valid_pages: usize,
}

/// A modelled SSD. Physical page N lies in erase unit `N / unit_pages`.
pub struct Drive {
    unit_pages: usize,
    physical_pages: usize,
    /// Physical pages that are written and not erased. The unwritten rest of an open unit does not count.
    occupied_pages: usize,
    /// The physical page of each logical page.
    locations: Vec<u32>,
    units: Vec<EraseUnit>,
    erased: Vec<usize>,
    open: [Option<usize>; STREAMS + 1],
    programmed_pages: u64,
}

impl Drive {
    /// Returns an empty drive. `spare` is the size of the spare area as a share of the logical capacity.
    pub fn new(logical_pages: usize, spare: f64, unit_pages: usize) -> Self {
        Self {
            unit_pages,
            physical_pages: (logical_pages as f64 * (1.0 + spare)) as usize,
            occupied_pages: 0,
            locations: vec![UNMAPPED; logical_pages],
            units: Vec::new(),
            erased: Vec::new(),
            open: [None; STREAMS + 1],
            programmed_pages: 0,
        }
    }

    /// Returns the number of pages written to flash, for the host and for garbage collection.
    pub fn programmed_pages(&self) -> u64 {
        self.programmed_pages
    }

    pub fn write(&mut self, page: u32, stream: usize) {
        self.discard(page);
        while self.occupied_pages >= self.physical_pages
            && let Some(victim) = self.victim()
        {
            self.collect(victim);
        }
        self.program(page, stream);
    }

    pub fn discard(&mut self, page: u32) {
        let location = std::mem::replace(&mut self.locations[page as usize], UNMAPPED);
        if location != UNMAPPED {
            self.units[location as usize / self.unit_pages].valid_pages -= 1;
        }
    }

    fn program(&mut self, page: u32, stream: usize) {
        let number = self.open[stream].or_else(|| self.erased.pop()).unwrap_or(self.units.len());
        if number == self.units.len() {
            self.units.push(EraseUnit::default());
        }
        let unit = &mut self.units[number];
        self.locations[page as usize] = (number * self.unit_pages + unit.owners.len()) as u32;
        unit.owners.push(page);
        unit.valid_pages += 1;
        self.open[stream] = (unit.owners.len() < self.unit_pages).then_some(number);
        self.occupied_pages += 1;
        self.programmed_pages += 1;
    }

    /// Returns the full unit with the fewest valid pages. If all garbage is in open units, there is none, and the drive exceeds its
    /// capacity until one is full. That takes a spare area of only a few units.
    fn victim(&self) -> Option<usize> {
        let has_garbage =
            |unit: &EraseUnit| unit.owners.len() == self.unit_pages && unit.valid_pages < self.unit_pages;
        let candidates = self.units.iter().enumerate().filter(|(_, unit)| has_garbage(unit));
        candidates.min_by_key(|(_, unit)| unit.valid_pages).map(|(number, _)| number)
    }

    fn collect(&mut self, victim: usize) {
        let owners = std::mem::take(&mut self.units[victim]).owners;
        for (page, location) in owners.into_iter().zip(victim * self.unit_pages..) {
            if self.locations[page as usize] as usize == location {
                self.program(page, RELOCATION);
            }
        }
        self.occupied_pages -= self.unit_pages;
        self.erased.push(victim);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    const PAGES: u32 = 8192;

    /// Fills a drive, overwrites it three times, and returns the amplification of two more overwrites.
    fn amplification(spare: f64, mut write: impl FnMut(&mut Drive, u32)) -> f64 {
        let mut drive = Drive::new(PAGES as usize, spare, 128);
        (0..PAGES).for_each(|page| drive.write(page, 0));
        (0..3 * PAGES).for_each(|nth| write(&mut drive, nth));
        let before = drive.programmed_pages();
        (3 * PAGES..5 * PAGES).for_each(|nth| write(&mut drive, nth));
        let mapped_pages = drive.locations.iter().filter(|location| **location != UNMAPPED).count();
        assert_eq!(drive.units.iter().map(|unit| unit.valid_pages).sum::<usize>(), mapped_pages);
        assert!(drive.occupied_pages <= drive.physical_pages);
        (drive.programmed_pages() - before) as f64 / f64::from(2 * PAGES)
    }

    /// Under uniform overwrites, the valid share `u` of a victim solves `u = exp(-ratio * (1 - u))`, where `ratio` is the physical
    /// capacity divided by the valid data (Desnoyers, "Analytic Modeling of SSD Write Performance", SYSTOR 2012).
    fn assert_near_analytic(found: f64, ratio: f64) {
        let valid = (0..1000).fold(0.5, |valid: f64, _| (-ratio * (1.0 - valid)).exp());
        let expected = 1.0 / (1.0 - valid);
        assert!((found / expected - 1.0).abs() < 0.05, "{found} is not near {expected}");
    }

    #[test]
    fn sequential_overwrites_are_not_amplified() {
        assert_eq!(amplification(0.07, |drive, nth| drive.write(nth % PAGES, 0)), 1.0);
    }

    #[test]
    fn uniform_overwrites_approach_the_analytic_value() {
        for spare in [0.25, 0.5] {
            let mut rng = SmallRng::seed_from_u64(1);
            let found = amplification(spare, |drive, _| drive.write(rng.random_range(0..PAGES), 0));
            assert_near_analytic(found, 1.0 + spare);
        }
    }

    #[test]
    fn discarded_pages_act_as_spare_area() {
        let mut rng = SmallRng::seed_from_u64(1);
        let found = amplification(0.07, |drive, nth| {
            if nth == 0 {
                (PAGES / 4 * 3..PAGES).for_each(|page| drive.discard(page));
            }
            drive.write(rng.random_range(0..PAGES / 4 * 3), 0);
        });
        assert_near_analytic(found, 1.07 / 0.75);
    }

    #[test]
    fn streams_keep_two_sequential_writers_with_different_lifetimes_apart() {
        const HOT_PAGES: u32 = PAGES / 8;
        let with_cold_stream = |stream: usize| {
            amplification(0.1, |drive, nth| match nth % 2 {
                0 => drive.write(nth / 2 % HOT_PAGES, 0),
                _ => drive.write(HOT_PAGES + nth / 2 % (PAGES - HOT_PAGES), stream),
            })
        };
        assert!(with_cold_stream(0) > 1.3);
        assert_eq!(with_cold_stream(1), 1.0);
    }
}
