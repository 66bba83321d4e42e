//! Makes the C library's allocator give back what a server has freed.
//!
//! Left alone, glibc keeps freed buffers of up to 32 MiB, in each of eight arenas a core. With large values that is more than
//! all budgets of a store together. Without `unsafe` it can be told otherwise only by the environment, at the start of a program.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// Whoever sets this chooses all the settings. It also says that the program has been started again already.
const MAPPED_FROM: &str = "MALLOC_MMAP_THRESHOLD_";
/// Larger buffers come from the kernel and go back to it. Entries and pages of the usual size stay below: fresh memory is slow.
const MAPPED_FROM_BYTES: u64 = 4 << 20;
/// What is free in one arena is of no use to the others, but threads that share one wait for each other.
const MEMORY_BYTES_PER_ARENA: u64 = 512 << 20;

/// Starts the program again in this process, with the settings. Returns where that is not needed, or fails.
pub fn tune() {
    if !cfg!(target_env = "gnu") || std::env::var_os(MAPPED_FROM).is_some() {
        return;
    }
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let arenas = (undb_runtime::memory_bytes() / MEMORY_BYTES_PER_ARENA).clamp(1, 4 * cores);
    let settings = [
        (MAPPED_FROM, MAPPED_FROM_BYTES),
        ("MALLOC_TRIM_THRESHOLD_", 4 * MAPPED_FROM_BYTES),
        ("MALLOC_ARENA_MAX", arenas),
    ];
    let mut args = std::env::args_os();
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program)
            .arg0(args.next().unwrap_or_default())
            .args(args)
            .envs(settings.map(|(name, value)| (name, value.to_string())))
            .exec(),
        Err(error) => error,
    };
    eprintln!(
        "warning: the allocator may keep freed memory ({error}); set {MAPPED_FROM}={MAPPED_FROM_BYTES}"
    );
}
