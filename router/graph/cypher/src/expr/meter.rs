//! Keeps one evaluation within the budgets of its query.
//!
//! It charges the most that the evaluation held at once, and nothing for the little that most evaluations make. The
//! host releases that charge after the evaluation, and whoever keeps the result charges for it.

use super::Host;
use crate::error::Result;
use crate::value::check_weight;

const CHARGE_BYTES_MIN: usize = 64 << 10;
/// The clock is looked at after so many bytes were touched.
const WORK_BYTES_MAX: usize = 256 << 10;

pub struct Meter<'a> {
    pub host: &'a dyn Host,
    held: usize,
    charged: usize,
    work: usize,
}

/// What was held at some time.
#[derive(Clone, Copy)]
pub struct Mark(usize);

impl<'a> Meter<'a> {
    pub fn new(host: &'a dyn Host) -> Self {
        Meter { host, held: 0, charged: 0, work: 0 }
    }

    /// Before so many bytes are allocated.
    pub fn make(&mut self, bytes: usize) -> Result<()> {
        self.held = self.held.saturating_add(bytes);
        check_weight(bytes)?;
        if self.held >= self.charged + CHARGE_BYTES_MIN {
            self.host.charge(self.held - self.charged)?;
            self.charged = self.held;
        }
        self.touch(bytes)
    }

    pub fn touch(&mut self, bytes: usize) -> Result<()> {
        self.work = self.work.saturating_add(bytes);
        if self.work < WORK_BYTES_MAX {
            return Ok(());
        }
        self.work = 0;
        self.host.charge(0)
    }

    pub fn mark(&self) -> Mark {
        Mark(self.held)
    }

    /// Of all that was made since the mark, at most so many bytes are still held.
    pub fn keep_only(&mut self, since: Mark, bytes: usize) {
        self.held = self.held.min(since.0.saturating_add(bytes));
    }
}
