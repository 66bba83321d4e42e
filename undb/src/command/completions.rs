//! `undb completions SHELL`

use crate::cli::Cli;
use crate::exit::{Exit, Outcome};
use crate::output;
use clap::CommandFactory;
use clap_complete::Shell;

const EXAMPLES: &str = "\
Examples:
  source <(undb completions bash)
  undb completions fish > ~/.config/fish/completions/undb.fish";

/// Print a completion script for a shell
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The shell that the script is for
    shell: Shell,
}

/// Prints the script.
pub fn run(args: &Args) -> Outcome {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "undb", &mut script);
    output::bytes(&script)?;
    Ok(Exit::Ok)
}
