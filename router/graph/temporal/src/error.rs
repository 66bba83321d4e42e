//! Why there is no temporal value.

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A text, a field or a combination of fields does not describe a value.
    #[error("{0}")]
    Invalid(String),
    #[error(
        "the result is out of range: years must be from -999,999,999 to 999,999,999, and the months, days and \
         seconds of a duration must each fit in 64 bits"
    )]
    Overflow,
    #[error("a stored date, time or duration is corrupt, or a newer version wrote it")]
    Undecodable,
}

pub(crate) fn invalid(text: impl Into<String>) -> Error {
    Error::Invalid(text.into())
}

/// Returns `value` if it is from `min` to `max`.
pub(crate) fn within(name: &str, value: i64, min: i64, max: i64) -> Result<i64> {
    if (min..=max).contains(&value) {
        return Ok(value);
    }
    Err(invalid(format!("{name} must be from {min} to {max}, not {value}")))
}
