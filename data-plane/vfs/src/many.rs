//! Many reads at the disk at once: through io_uring where the kernel allows it, else by advice and one after the other.

use std::io;
use std::os::fd::BorrowedFd;

use bytes::Bytes;

use crate::encrypted::Xts;
use crate::{Advice, File};

/// Bytes of a file that are to be read.
#[derive(Clone, Copy, Debug)]
pub struct Part<'a> {
    /// Of which file.
    pub file: &'a dyn File,
    /// Where they begin.
    pub offset: u64,
    /// How many.
    pub len: usize,
}

/// Where the kernel finds such bytes.
#[derive(Clone, Copy, Debug)]
pub struct Located<'a> {
    pub(crate) descriptor: BorrowedFd<'a>,
    pub(crate) offset: u64,
    /// A read begins and ends at a multiple of it; 1 through the page cache.
    pub(crate) sector: usize,
    /// What makes them plain. A sector is then a multiple of its blocks.
    pub(crate) xts: Option<&'a Xts>,
}

/// Gives for each part what [`File::read_exact_at`] would. Nobody may cut these bytes off their files meanwhile.
pub fn read_many(parts: &[Part<'_>]) -> Vec<io::Result<Bytes>> {
    let mut found = vec![None; parts.len()];
    #[cfg(target_os = "linux")]
    if parts.len() > 1 {
        crate::os::ring::read(parts, &mut found);
    }
    // Whatever went wrong there is met again here, so errors come from one place.
    for (part, _) in parts.iter().zip(&found).filter(|(_, found)| found.is_none()).skip(1) {
        part.file.advise(part.offset..part.offset.saturating_add(part.len as u64), Advice::WillNeed);
    }
    parts.iter().zip(found).map(|(part, found)| found.map_or_else(|| read_one(part), Ok)).collect()
}

fn read_one(part: &Part<'_>) -> io::Result<Bytes> {
    let mut bytes = vec![0; part.len];
    part.file.read_exact_at(&mut bytes, part.offset)?;
    Ok(bytes.into())
}
