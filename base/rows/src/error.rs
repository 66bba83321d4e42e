//! Why bytes are no row or plan, or a row or plan has no bytes.

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("malformed: {0}")]
    Malformed(&'static str),
    #[error("too large: {0}")]
    TooLarge(&'static str),
    #[error("format {0} is not supported by this version; if a newer version wrote it, upgrade this process")]
    Unknown(u8),
}
