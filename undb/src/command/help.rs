//! `undb help [COMMAND|TOPIC]...`

use crate::cli::Cli;
use crate::exit::{self, Exit, Failure, Outcome};
use crate::output;
use clap::CommandFactory;

/// What to explain.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// A command (such as `kv put`) or a topic (`exit-codes`, `config`)
    words: Vec<String>,
}

/// Prints the help of a command or a topic.
pub fn run(args: Args) -> Outcome {
    let words: Vec<&str> = args.words.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["exit-codes"] => output::bytes(exit::TABLE.as_bytes())?,
        ["config"] => output::bytes(CONFIG.as_bytes())?,
        words => command_help(words)?,
    }
    Ok(Exit::Ok)
}

fn command_help(words: &[&str]) -> Outcome<()> {
    let mut command = Cli::command();
    command.build();
    let mut found = &mut command;
    for word in words {
        found = match found.find_subcommand_mut(word) {
            Some(next) => next,
            None => {
                return Err(Failure::usage(format!(
                    "there is no command or topic `{}`; `undb help` lists them",
                    words.join(" ")
                )));
            }
        };
    }
    let text = found.render_long_help();
    output::bytes(text.to_string().as_bytes())
}

const CONFIG: &str = "\
Each role runs as a separate process and reads one TOML file:

  undb run ROLE --config FILE      ROLE: meta, control, router, access, store, proxy, graph, planner, link
  undb run ROLE --print-config     print every setting with its unit and default

Unknown settings are rejected, with file, line and column. `undb dev` runs all roles in one process.
Values can refer to environment variables: \"${NAME}\" is replaced by the value of NAME, ${NAME+1}
by its numeric value plus one, and $${ by a literal ${. A variable that is not set is an error.

Client commands read these environment variables. A flag overrides its variable.

  UNDB_ENDPOINT     HOST:PORT[,HOST:PORT...] of access servers   (--endpoint)
  UNDB_PROXY        HOST:PORT of a proxy, for `undb resp`        (--proxy)
  UNDB_GRAPH_PROXY  HOST:PORT of a graph proxy, for `undb cypher` (--graph-proxy)
  UNDB_TOKEN        the token itself
  UNDB_TOKEN_FILE   file that contains the token                 (--token-file)
  UNDB_CA_FILE      CA certificate of the cluster; enables TLS   (--ca-file)
  UNDB_CERT_FILE    client certificate                           (--cert-file)
  UNDB_KEY_FILE     private key of the client certificate        (--cert-key-file)
";
