//! Makes the C library's allocator give back what a server has freed.
//!
//! Left alone, glibc keeps freed buffers of up to 32 MiB, in each of eight arenas a core. With large values that is more than
//! all budgets of a store together. Without `unsafe` it can be told otherwise only by the environment, at the start of a program.
//!
//! Servers keep glibc's allocator. Neither mimalloc 2.0 nor a larger thread cache makes GETs through the proxy faster.
//! Transparent huge pages make them about 5 % faster and do nothing for writes, but they make resident memory less
//! predictable. The memory limits rest on glibc's settings, and are tested with them.
//!
//! Messages use no buffer pool. The allocator already reuses buffers, and log segments are preallocated and recycled.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// Says that the program has been started again already. Of our own: glibc hides its variables from a program with capabilities.
const TUNED: &str = "UNDB_ALLOCATOR_TUNED";
/// Larger buffers come from the kernel and go back to it. Entries and pages of the usual size stay below: fresh memory is slow.
const MAPPED_FROM_BYTES: u64 = 4 << 20;
/// What is free in one arena is of no use to the others, but threads that share one wait for each other.
const MEMORY_BYTES_PER_ARENA: u64 = 512 << 20;

/// Starts the program again in this process, with the settings. Returns where that is not needed, or fails.
pub fn tune() {
    if !cfg!(target_env = "gnu") || std::env::var_os(TUNED).is_some() {
        return;
    }
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let arenas = (undb_runtime::memory_bytes() / MEMORY_BYTES_PER_ARENA).clamp(1, 4 * cores);
    let settings = [
        (TUNED, 1),
        ("MALLOC_MMAP_THRESHOLD_", MAPPED_FROM_BYTES),
        ("MALLOC_TRIM_THRESHOLD_", 4 * MAPPED_FROM_BYTES),
        ("MALLOC_ARENA_MAX", arenas),
    ];
    let mut args = std::env::args_os();
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program)
            .arg0(args.next().unwrap_or_default())
            .args(args)
            .envs(
                settings
                    .into_iter()
                    .filter(|(name, _)| std::env::var_os(name).is_none())
                    .map(|(name, value)| (name, value.to_string())),
            )
            .exec(),
        Err(error) => error,
    };
    eprintln!(
        "warning: the allocator may keep freed memory ({error}); set MALLOC_MMAP_THRESHOLD_={MAPPED_FROM_BYTES}"
    );
}
