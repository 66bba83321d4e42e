//! What a sled tree takes on the disk. sled has a file for each large value and asks for the size of every one, so that is done
//! only when a part of the tree has been written since: else each write would cost as much as the tree has values.

/// It is measured again when this part of it has been written.
const STALE_PART: u64 = 16;

#[derive(Default)]
pub struct Size {
    measured_bytes: Option<u64>,
    written_bytes: u64,
}

impl Size {
    pub fn measured(bytes: u64) -> Self {
        Self { measured_bytes: Some(bytes), written_bytes: 0 }
    }

    pub fn note_written(&mut self, bytes: usize) {
        self.written_bytes += bytes as u64;
    }

    /// None: it is time to measure.
    pub fn estimate(&self) -> Option<u64> {
        let measured = self.measured_bytes.filter(|bytes| self.written_bytes <= bytes / STALE_PART)?;
        Some(measured + self.written_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_that_doubles_by_many_writes_is_measured_a_few_times() {
        let (mut size, mut measures) = (Size::default(), 0);
        for values in 10_000..20_000 {
            size.note_written(1000);
            match size.estimate() {
                Some(bytes) => assert_eq!(bytes, values * 1000),
                None => (size, measures) = (Size::measured(values * 1000), measures + 1),
            }
        }
        assert_eq!(measures, 12);
    }
}
