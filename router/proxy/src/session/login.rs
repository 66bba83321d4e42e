//! AUTH, HELLO and ACL: who a connection is.
//!
//! The proxy's own token is compared on the spot. A user's is looked up first, alone; then the command runs as for the other.

use super::{Found, Session, Step, VERSION, unknown_subcommand};
use crate::Failure;
use crate::resp::{Args, Protocol, Reply};
use crate::users::User;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use undb_sdk::ErrorCode;

/// Wrong passwords of one connection before it is closed.
const REFUSED_MAX: u32 = 10;
/// How long the first wrong password is thought about; each later one twice as long.
const REFUSED_WAIT: Duration = Duration::from_millis(50);
const WRONG: &str = "WRONGPASS invalid username-password pair or user is disabled.";
/// Whoever has the password, as clients say it that must name somebody.
const ANYBODY: &str = "default";

/// A user's secret, and whose it is.
struct Proven<'a>(&'a Bytes, Arc<User>);

/// The name, if any, and the first password of AUTH or HELLO.
fn given(args: &[Bytes]) -> Option<(Option<&Bytes>, &Bytes)> {
    match args {
        [auth, password] if auth.eq_ignore_ascii_case(b"auth") => Some((None, password)),
        _ => args
            .windows(3)
            .find(|three| three[0].eq_ignore_ascii_case(b"auth"))
            .map(|three| (Some(&three[1]), &three[2])),
    }
}

fn is_named(user: &str, name: Option<&Bytes>) -> bool {
    name.is_none_or(|name| name == ANYBODY.as_bytes() || name == user.as_bytes())
}

impl Session {
    /// Runs what may hold a password. A wrong one is counted, and answered late.
    pub(super) fn login(&mut self, args: &[Bytes]) -> Step {
        let (before, wait) = (self.refused, REFUSED_WAIT * (1 << self.refused.min(REFUSED_MAX)));
        if let Some(step) = self.look_up(args, wait) {
            return if before < REFUSED_MAX { step } else { Step::Close(Reply::error(WRONG)) };
        }
        let reply = self.auth_or_hello(args, None);
        if self.refused == before {
            return Step::Answer(reply);
        }
        if self.refused >= REFUSED_MAX {
            return Step::Close(reply);
        }
        Step::Alone(Box::pin(async move {
            tokio::time::sleep(wait).await;
            Found::Answer(reply)
        }))
    }

    /// None: it holds no secret of a user.
    fn look_up(&self, args: &[Bytes], wait: Duration) -> Option<Step> {
        let (name, password) = given(args)?;
        let secret = std::str::from_utf8(password).ok()?;
        let (users, secret) = (self.shared.users_for(secret)?.clone(), secret.to_owned());
        let (name, from, args) = (name.cloned(), self.who.from, args.to_vec());
        Some(Step::Alone(Box::pin(async move {
            let user = users.log_in(&secret, from).await.map_err(Failure::from).and_then(|user| {
                if is_named(&user.name, name.as_ref()) {
                    return Ok(user);
                }
                users.note_stranger(from, "the token belongs to another user");
                Err(Failure::LOGGED_OUT)
            });
            if matches!(user, Err(Failure(_, ErrorCode::Unauthenticated, _))) {
                tokio::time::sleep(wait).await;
            }
            Found::User(args, user)
        })))
    }

    /// Goes on with the command whose secret was looked up.
    pub(super) fn looked_up(&mut self, args: Args, user: Result<Arc<User>, Failure>) -> Reply {
        match user {
            Ok(user) => self.auth_or_hello(&args, given(&args).map(|(_, secret)| Proven(secret, user))),
            Err(Failure(_, ErrorCode::Unauthenticated, _)) => self.wrong_password(),
            // Not WRONGPASS: a client would give up for good.
            Err(failure) => Reply::Error(failure.0),
        }
    }

    fn auth_or_hello(&mut self, args: &[Bytes], proven: Option<Proven<'_>>) -> Reply {
        if args[0].eq_ignore_ascii_case(b"auth") {
            self.auth(&args[1..], proven.as_ref())
        } else {
            self.hello(&args[1..], proven.as_ref())
        }
    }

    fn auth(&mut self, words: &[Bytes], proven: Option<&Proven<'_>>) -> Reply {
        let (user, password) = match words {
            [password] => (None, password),
            [user, password] => (Some(user), password),
            _ => return Reply::error("ERR syntax error"),
        };
        if !self.shared.token.is_on() && user.is_none() && proven.is_none() {
            return Reply::error(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
            );
        }
        self.authenticate(user, password, proven).unwrap_or(Reply::OK)
    }

    /// `None`: the password is right.
    fn authenticate(
        &mut self,
        name: Option<&Bytes>,
        password: &Bytes,
        proven: Option<&Proven<'_>>,
    ) -> Option<Reply> {
        let user = proven.filter(|proven| proven.0 == password).map(|proven| proven.1.clone());
        let is_right = match &user {
            Some(user) => is_named(&user.name, name),
            None => {
                is_named(ANYBODY, name)
                    && std::str::from_utf8(password).is_ok_and(|password| self.shared.token.matches(password))
            }
        };
        if is_right {
            (self.authenticated, self.who.user) = (true, user);
            self.follow_user_and_table();
            return None;
        }
        self.shared.note_wrong_token(self.who.from);
        Some(self.wrong_password())
    }

    fn wrong_password(&mut self) -> Reply {
        self.refused += 1;
        self.shared.logins.refused("redis");
        Reply::error(WRONG)
    }

    fn hello(&mut self, words: &[Bytes], proven: Option<&Proven<'_>>) -> Reply {
        let mut protocol = self.protocol;
        let mut rest = words;
        if let [version, after @ ..] = words {
            protocol = match &version[..] {
                b"2" => Protocol::Resp2,
                b"3" => Protocol::Resp3,
                other if other.iter().all(u8::is_ascii_digit) => {
                    return Reply::error("NOPROTO unsupported protocol version");
                }
                _ => return Reply::error("ERR Protocol version is not an integer or out of range"),
            };
            rest = after;
        }
        while !rest.is_empty() {
            match rest {
                [word, user, password, after @ ..] if word.eq_ignore_ascii_case(b"AUTH") => {
                    if let Some(refused) = self.authenticate(Some(user), password, proven) {
                        return refused;
                    }
                    rest = after;
                }
                [word, name, after @ ..] if word.eq_ignore_ascii_case(b"SETNAME") => {
                    if let Some(refused) = self.rename(name) {
                        return refused;
                    }
                    rest = after;
                }
                [word, ..] => {
                    let word = String::from_utf8_lossy(word);
                    return Reply::error(format!("ERR Syntax error in HELLO option '{word}'"));
                }
                [] => break,
            }
        }
        if !self.authenticated {
            return Reply::error(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
            );
        }
        self.protocol = protocol;
        let pairs = [
            ("server", Reply::text("redis")),
            ("version", Reply::text(VERSION)),
            ("proto", Reply::Int(if protocol == Protocol::Resp3 { 3 } else { 2 })),
            ("id", Reply::Int(self.record.id as i64)),
            ("mode", Reply::text("standalone")),
            ("role", Reply::text("master")),
            ("modules", Reply::Array(Vec::new())),
        ];
        Reply::Map(pairs.into_iter().map(|(key, value)| (Reply::text(key), value)).collect())
    }

    pub(super) fn acl(&self, words: &[Bytes]) -> Reply {
        match words {
            [word] if word.eq_ignore_ascii_case(b"WHOAMI") => {
                Reply::text(self.who.user.as_ref().map_or(ANYBODY, |user| user.name.as_str()))
            }
            [word, ..] if word.eq_ignore_ascii_case(b"WHOAMI") => unknown_subcommand("ACL", word),
            _ => Reply::error(
                "ERR only ACL WHOAMI is supported by UNDB; permissions are managed with 'undb access'",
            ),
        }
    }
}
