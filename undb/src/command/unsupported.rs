//! Commands that are named in the design and not there yet: each says so, and what to do instead.

use crate::exit::{Exit, Failure, Outcome};

/// Arguments are accepted whatever they are, so that the answer is about the command.
#[derive(Debug, clap::Args)]
pub struct Anything {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    _words: Vec<String>,
}

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Not supported yet: write a table to files
    #[command(hide = true, disable_help_flag = true)]
    Export(Anything),
}

/// Says that it is not there yet.
pub fn run(command: &Command) -> Outcome {
    let (name, instead) = match command {
        Command::Export(_) => (
            "export",
            "`undb kv scan --json > FILE` writes a table as JSON lines, and `undb backup create` backs it up",
        ),
    };
    Err(Failure::new(Exit::Unsupported, format!("`undb {name}` is not supported yet; {instead}")))
}
