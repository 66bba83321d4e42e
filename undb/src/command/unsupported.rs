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
    /// Not supported yet: back up a table
    #[command(hide = true, disable_help_flag = true)]
    Backup(Anything),
    /// Not supported yet: restore a table
    #[command(hide = true, disable_help_flag = true)]
    Restore(Anything),
}

/// Says that it is not there yet.
pub fn run(command: &Command) -> Outcome {
    let (name, instead) = match command {
        Command::Export(_) => ("export", "`undb kv scan --json > FILE` writes a table as JSON lines"),
        Command::Backup(_) => (
            "backup",
            "stop the process and copy its directory, or write each table with `undb kv scan --json > FILE`",
        ),
        Command::Restore(_) => {
            ("restore", "`undb import FILE` reads what `undb kv scan --json > FILE` wrote")
        }
    };
    Err(Failure::new(Exit::Unsupported, format!("`undb {name}` is not supported yet; {instead}")))
}
