//! The marks on the first and the last record of an export in JSON Lines or CSV.
//!
//! They are a field of those records, and not lines of their own, so every line of an export is a record. An input is complete if
//! it has as many last records as first ones. That also holds for exports that were concatenated, sorted or written without marks.

/// The name of the field or column.
pub const FIELD: &str = "export";

/// The position of a record in its export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ends {
    pub is_first: bool,
    pub is_last: bool,
}

impl Ends {
    /// Returns the content of the field, which is empty for a record in the middle.
    pub fn mark(self) -> &'static str {
        match (self.is_first, self.is_last) {
            (true, true) => "only",
            (true, false) => "first",
            (false, true) => "last",
            (false, false) => "",
        }
    }

    pub fn parse(mark: &[u8]) -> Result<Self, String> {
        let (is_first, is_last) = match String::from_utf8_lossy(mark).trim() {
            "only" => (true, true),
            "first" => (true, false),
            "last" => (false, true),
            "" => (false, false),
            other => {
                return Err(format!(
                    "`{FIELD}` is `{other:.40}`, but can only be `first`, `last`, `only` or empty"
                ));
            }
        };
        Ok(Self { is_first, is_last })
    }
}

/// Counts the marks of an input.
#[derive(Debug, Default)]
pub struct SeenEnds {
    firsts: u64,
    lasts: u64,
    /// A CSV header has the column for marks, which an export without records omits.
    pub expects_marks: bool,
}

impl SeenEnds {
    pub fn add(&mut self, ends: Ends) {
        self.firsts += u64::from(ends.is_first);
        self.lasts += u64::from(ends.is_last);
    }

    /// Returns true if the input is known to be an export with marks.
    pub fn has_marks(&self) -> bool {
        self.expects_marks || self.firsts + self.lasts > 0
    }

    /// Returns the mark that is missing, if the input has ended and is incomplete.
    pub fn missing(&self) -> Option<&'static str> {
        match self.firsts.cmp(&self.lasts) {
            std::cmp::Ordering::Less => Some("first"),
            std::cmp::Ordering::Equal if self.lasts > 0 || !self.expects_marks => None,
            _ => Some("last"),
        }
    }
}
