//! Memory for direct writes that is in one piece also for the disk.
//!
//! A request lists each piece of physical memory, and a virtual disk may work through that list one by one: a MiB took 1.1 ms from
//! 256 small pages, and 0.3 ms from one huge page. Where the kernel gives no huge page, this is memory like any other.

use std::io;

use memmap2::MmapMut;
use parking_lot::Mutex;

const BYTES: usize = 2 << 20;
/// As many as write to a device at once: to get a new one takes longer than a write. Without a device there is one, the log's.
const KEPT_MAX: usize = 8;

/// Of the process, not of a file: segments come and go. Leaf lock.
static KEPT: Mutex<Vec<MmapMut>> = Mutex::new(Vec::new());

/// Lends `work` 2 MiB that begin at a page. They hold what the last one left.
pub(super) fn with_huge_page<T>(work: impl FnOnce(&mut [u8]) -> io::Result<T>) -> io::Result<T> {
    let kept = KEPT.lock().pop();
    let mut map = kept.map_or_else(map, Ok)?;
    let address = map.as_ptr().addr();
    let result = work(&mut map[address.next_multiple_of(BYTES) - address..][..BYTES]);
    let mut kept = KEPT.lock();
    if kept.len() < KEPT_MAX {
        kept.push(map);
    }
    result
}

/// Twice the size, since it may begin anywhere. What is never touched takes no memory.
fn map() -> io::Result<MmapMut> {
    let map = MmapMut::map_anon(2 * BYTES)?;
    // Advice that is not taken costs time only.
    #[cfg(target_os = "linux")]
    let _ = map.advise(memmap2::Advice::HugePage);
    Ok(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_writer_has_a_whole_huge_page_to_itself() {
        let address = |page: &mut [u8]| Ok(page.as_ptr().addr());
        let both = with_huge_page(|page| Ok([address(page)?, with_huge_page(address)?])).expect("memory");
        assert_ne!(both[0], both[1]);
        assert_eq!(both.map(|address| address % BYTES), [0, 0]);
    }
}
