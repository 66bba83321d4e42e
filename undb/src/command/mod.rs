//! One command a file. Each has `Args` (what can be typed) and `run`.

pub mod access;
pub mod apply;
pub mod backup;
pub mod bench;
pub mod clock;
pub mod compact;
pub mod completions;
pub mod cordon;
pub mod create;
pub mod cypher;
pub mod delete;
pub mod describe;
pub mod dev;
pub mod drain;
pub mod explain;
pub mod export;
pub mod forecast;
pub mod get;
pub mod help;
pub mod import;
pub mod inspect;
pub mod intercept;
pub mod key;
pub mod kv;
pub mod link;
pub mod meta;
pub mod move_replica;
pub mod move_table;
pub mod plan;
pub mod recover;
pub mod recover_shards;
pub mod release;
pub mod remove;
pub mod reshape;
pub mod resolve_key;
pub mod resp;
pub mod rollout;
pub mod run;
pub mod set;
pub mod status;
pub mod store_action;
pub mod undelete;
mod update;
pub mod upgrade;

use crate::cli::{Command, Move};
use crate::exit::Outcome;
use undb_proto::v1::StoreAction;

/// Runs what was typed.
pub async fn run(command: Command) -> Outcome {
    match command {
        Command::Dev(args) => dev::run(*args).await,
        Command::Run(args) => run::run(args).await,
        Command::Apply(args) => apply::run(args).await,
        Command::Create(command) => create::run(command).await,
        Command::Set(args) => set::run(args).await,
        Command::Get(args) => get::run(args).await,
        Command::Describe(args) => describe::run(args).await,
        Command::Delete(args) => delete::run(args).await,
        Command::Undelete(args) => undelete::run(args).await,
        Command::Status(args) => status::run(args).await,
        Command::Explain(args) => explain::run(args).await,
        Command::Forecast(args) => forecast::run(args).await,
        Command::Plan(args) => plan::run(args).await,
        Command::Mode(args) => intercept::mode(args).await,
        Command::Allow(args) => intercept::allow(args).await,
        Command::Cordon(args) => cordon::run(args, StoreAction::StoreCordon).await,
        Command::Uncordon(args) => cordon::run(args, StoreAction::StoreUncordon).await,
        Command::Drain(args) => drain::run(args).await,
        Command::Compact(args) => compact::run(args).await,
        Command::Remove(args) => remove::run(args).await,
        Command::Recover(args) => recover_shards::run(args).await,
        Command::Clock(args) => clock::run(args).await,
        Command::Release(args) => release::run(args).await,
        Command::Move(Move::Table(args)) => move_table::run(args).await,
        Command::Move(Move::Replica(args)) => move_replica::run(args).await,
        Command::Split(args) => reshape::split(args).await,
        Command::Merge(args) => reshape::merge(args).await,
        Command::Rollout(args) => rollout::run(args).await,
        Command::Upgrade(command) => upgrade::run(command).await,
        Command::Access(args) => access::run(args).await,
        Command::Meta(args) => meta::run(args).await,
        Command::Kv(args) => kv::run(args).await,
        Command::ResolveKey(args) => resolve_key::run(args).await,
        Command::Resp(args) => resp::run(args).await,
        Command::Cypher(args) => cypher::run(args).await,
        Command::Import(args) => import::run(*args).await,
        Command::Export(args) => export::run(*args).await,
        Command::Link(args) => link::run(args).await,
        Command::Backup(args) => backup::run(args).await,
        Command::Restore(args) => backup::restore::run(*args).await,
        Command::Bench(args) => bench::run(args).await,
        Command::Inspect(args) => inspect::run(args),
        Command::Key(args) => key::run(args),
        Command::Completions(args) => completions::run(&args),
        Command::Help(args) => help::run(args),
    }
}
