//! `undb`: one binary for every role and every tool.
//!
//! ```text
//! main -> cli (what can be typed) -> command/* (one file a command) -> SDK, servers, files
//!                                          `-> Failure { exit, message } -> stderr, exit code
//! ```
//! Never: logic of a role. A command composes what the crates below offer.
//!
//! Distributed programs are statically linked on Linux (`images/program`). Only the last crate gets the flag, which is why
//! this crate is a library with a tiny `main.rs`.

mod allocator;
#[cfg(test)]
#[path = "../build.rs"]
mod build_script;
mod cli;
mod command;
mod connect;
mod exit;
mod output;
mod plugin;
#[cfg(test)]
mod reference;
mod traces;

use clap::Parser;
use std::ffi::OsString;
use std::process::ExitCode;
use undb_terminal::{bytes_text, stdin};

/// Runs the command that the arguments of the process name.
pub fn main() -> ExitCode {
    let mut words: Vec<OsString> = std::env::args_os().collect();
    plugin::take_mark(&mut words);
    let code = run(words);
    plugin::send_exit(code);
    ExitCode::from(code)
}

fn run(words: Vec<OsString>) -> u8 {
    undb_runtime::process::set_commit(env!("BUILD_COMMIT"));
    // Sockets and files of a whole cluster do not fit into the usual 1,024.
    undb_runtime::listen::raise_descriptor_limit();
    let words = cli::with_command_first(words);
    let cli = match cli::Cli::try_parse_from(words) {
        Ok(cli) => cli,
        Err(help_or_error) => {
            // A closed pipe does not change the exit code.
            let _ = help_or_error.print();
            return help_or_error.exit_code() as u8;
        }
    };
    stdin::set_chunked(cli.chunked_stdin);
    // Imports and restores free and allocate buffers of a megabyte all the time, and these settings let them reuse the memory.
    let is_loading = matches!(cli.command, cli::Command::Import(_) | cli::Command::Restore(_));
    if is_loading || matches!(cli.command, cli::Command::Run(_) | cli::Command::Dev(_)) {
        allocator::tune();
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            return exit::report(exit::Failure::internal(format!("cannot start the async runtime: {error}")));
        }
    };
    let result = runtime.block_on(command::run(cli.command));
    runtime.block_on(undb_sdk::finish_reports());
    // Blocking reads of stdin and the like must not hold up the end.
    runtime.shutdown_background();
    match result {
        Ok(code) => code as u8,
        Err(failure) => exit::report(failure),
    }
}
