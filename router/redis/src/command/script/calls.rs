//! The commands that a script calls, and the conversion of replies between the proxy and the interpreter.

use super::Access;
use crate::Failure;
use crate::command::args::is;
use crate::command::{Command, Context, Run, command};
use crate::resp::{Reply, double_text};
use bytes::Bytes;
use undb_script::Reply as ScriptReply;
use undb_sdk::ErrorCode;

/// Runs one command in the script's transaction. The script sees an error reply, whereas an `Err` undoes the script.
pub async fn call(
    cx: &Context,
    args: Vec<Bytes>,
    resp3: bool,
    access: Access,
) -> Result<ScriptReply, Failure> {
    let outcome = match allowed(&args, access) {
        Ok(command) if matches!(command.run, Run::Session) => answer_without_session(command, args),
        Ok(command) if command.name == "time" => Ok(time(cx)),
        Ok(command) => command.call(cx.clone(), args).await,
        Err(refusal) => Err(refusal),
    };
    // A transaction that cannot commit must not keep the script running, least of all on contradictory reads.
    let staged = cx.transaction()?;
    if let Some(failure) = staged.failure().or(staged.is_torn().then_some(Failure::CONTENDED)) {
        return Err(failure);
    }
    match outcome {
        Ok(reply) => Ok(to_script(reply, resp3)),
        Err(failure) if concerns_the_command(&failure) => Ok(ScriptReply::Error(failure.0.into_owned())),
        Err(failure) => Err(failure),
    }
}

/// Returns true for errors in the command's arguments or types. A script does not expect an unavailable shard or a missing
/// right, and would be committed half-way if it failed for such a reason.
fn concerns_the_command(failure: &Failure) -> bool {
    use ErrorCode::{InvalidArgument, NotAnInteger, Overflow, WrongKind};
    matches!(failure.1, InvalidArgument | WrongKind | NotAnInteger | Overflow)
}

fn allowed(args: &[Bytes], access: Access) -> Result<&'static Command, Failure> {
    let command = command(&args[0]).ok_or(Failure::new("ERR Unknown Redis command called from script"))?;
    let name = command.name;
    if !command.arity_fits(args.len()) {
        return Err(Failure::new("ERR Wrong number of args calling Redis command from script"));
    }
    match name {
        "eval" | "evalsha" | "eval_ro" | "evalsha_ro" | "script" | "function" | "fcall" | "fcall_ro" => {
            Err(not_allowed())
        }
        "blpop" | "brpop" | "brpoplpush" | "blmove" | "bzpopmin" | "bzpopmax" => Err(not_allowed()),
        "xread" | "xreadgroup" if has_block_option(args) => {
            Err(Failure::new(format!("ERR {name} command is not allowed with BLOCK option from scripts")))
        }
        _ if command.is_refused_in_transactions() => Err(Failure::new(format!(
            "ERR '{name}' affects the whole table and is not allowed from scripts; call it from the client"
        ))),
        _ if access == Access::ReadOnly && command.writes() => {
            Err(Failure::new("ERR Write commands are not allowed from read-only scripts."))
        }
        _ => Ok(command),
    }
}

fn not_allowed() -> Failure {
    Failure::new("ERR This Redis command is not allowed from script")
}

fn has_block_option(args: &[Bytes]) -> bool {
    let mut rest = &args[1..];
    while let [option, values @ ..] = rest
        && !is(option, "STREAMS")
    {
        if is(option, "BLOCK") {
            return true;
        }
        // A group or a consumer can have the name of an option.
        rest = values.get(if is(option, "GROUP") { 2 } else { 0 }..).unwrap_or_default();
    }
    false
}

fn answer_without_session(command: &Command, args: Vec<Bytes>) -> Result<Reply, Failure> {
    match (command.name, &args[1..]) {
        ("ping", []) => Ok(Reply::Simple("PONG")),
        ("ping" | "echo", [text]) => Ok(Reply::Bulk(text.clone())),
        ("ping", _) => Err(Failure::wrong_arity(b"ping")),
        _ => Err(not_allowed()),
    }
}

/// The transaction's own time stands still, and is the same for all scripts that are committed together.
fn time(cx: &Context) -> Reply {
    let now_us = cx.scripts.clock.next_us(cx.whole.now_ms().unwrap_or(cx.own_ms), std::time::Instant::now());
    Reply::Array([now_us / 1_000_000, now_us % 1_000_000].map(|part| Reply::text(&part.to_string())).into())
}

/// Gives the reply the shape that it would have on the wire in the script's protocol.
fn to_script(reply: Reply, resp3: bool) -> ScriptReply {
    let list = |items: Vec<Reply>| items.into_iter().map(|item| to_script(item, resp3)).collect();
    let nested = |pairs: Vec<(Reply, Reply)>| {
        ScriptReply::Array(
            pairs.into_iter().map(|(key, value)| ScriptReply::Array(list(vec![key, value]))).collect(),
        )
    };
    match reply {
        Reply::Simple(text) => ScriptReply::Status(text.to_owned()),
        Reply::Status(text) => ScriptReply::Status(text),
        Reply::Error(text) => ScriptReply::Error(text.into_owned()),
        Reply::Int(number) => ScriptReply::Integer(number),
        Reply::Bulk(bytes) => ScriptReply::Bulk(bytes),
        Reply::Null | Reply::NullArray => ScriptReply::Null,
        Reply::Set(items) if resp3 => ScriptReply::Set(list(items)),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) | Reply::Frames(items) => {
            ScriptReply::Array(list(items))
        }
        Reply::Map(pairs) | Reply::Nested(pairs) if resp3 => ScriptReply::Map(
            pairs.into_iter().map(|(key, value)| (to_script(key, true), to_script(value, true))).collect(),
        ),
        Reply::Pairs(pairs) if resp3 => nested(pairs),
        Reply::Nested(pairs) => nested(pairs),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            ScriptReply::Array(list(pairs.into_iter().flat_map(|(key, value)| [key, value]).collect()))
        }
        Reply::Double(number) if resp3 => ScriptReply::Double(number),
        Reply::Double(number) => ScriptReply::Bulk(double_text(number).into()),
        Reply::Bool(value) if resp3 => ScriptReply::Bool(value),
        Reply::Bool(value) => ScriptReply::Integer(value.into()),
        Reply::BigNumber(digits) if resp3 => ScriptReply::BigNumber(digits),
        Reply::Text(text) if resp3 => ScriptReply::Verbatim(text.into()),
        Reply::BigNumber(text) | Reply::Text(text) => ScriptReply::Bulk(text.into()),
    }
}

/// Converts the script's own reply.
pub fn from_script(reply: ScriptReply) -> Reply {
    let list = |items: Vec<ScriptReply>| items.into_iter().map(from_script).collect();
    match reply {
        ScriptReply::Status(text) => Reply::Status(text),
        ScriptReply::Error(text) => Reply::error(text),
        ScriptReply::Integer(number) => Reply::Int(number),
        ScriptReply::Bulk(bytes) => Reply::Bulk(bytes),
        ScriptReply::Null => Reply::Null,
        ScriptReply::Array(items) => Reply::Array(list(items)),
        ScriptReply::Set(items) => Reply::Set(list(items)),
        ScriptReply::Map(pairs) => {
            Reply::Map(pairs.into_iter().map(|(key, value)| (from_script(key), from_script(value))).collect())
        }
        ScriptReply::Double(number) => Reply::Double(number),
        ScriptReply::Bool(value) => Reply::Bool(value),
        ScriptReply::BigNumber(digits) => Reply::BigNumber(digits),
        ScriptReply::Verbatim(text) => {
            String::from_utf8(text.to_vec()).map_or(Reply::Bulk(text), Reply::Text)
        }
    }
}
