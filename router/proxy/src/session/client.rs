//! CLIENT. It sees the connections of this proxy only, and a user sees only its own.

use super::{Session, Step, help_reply, unknown_subcommand, wrong_arity};
use crate::Failure;
use crate::clients::ClientRecord;
use crate::command::parse_integer;
use crate::resp::Reply;
use bytes::Bytes;
use std::net::SocketAddr;
use std::sync::Arc;

const NAME_BYTES_MAX: usize = 1024;
/// Each filter of CLIENT KILL is compared with every connection.
const FILTERS_MAX: usize = 16;

const FORMS: [&str; 11] = [
    "GETNAME",
    "ID",
    "INFO",
    "KILL address | [ID id] [ADDR address] [LADDR address] [TYPE type] [USER name] [SKIPME YES|NO]",
    "LIST [TYPE type] [ID id ...]",
    "NO-EVICT ON|OFF",
    "NO-TOUCH ON|OFF",
    "REPLY ON|OFF|SKIP",
    "SETINFO LIB-NAME|LIB-VER value",
    "SETNAME name",
    "UNBLOCK id [TIMEOUT|ERROR]",
];

type Selection = Vec<Arc<ClientRecord>>;

impl Session {
    pub(super) fn client(&mut self, words: &[Bytes]) -> Step {
        let subcommand = String::from_utf8_lossy(&words[0]).to_ascii_uppercase();
        let reply = match (subcommand.as_str(), &words[1..]) {
            ("SETNAME", [name]) => Ok(self.rename(name).unwrap_or(Reply::OK)),
            ("GETNAME", []) => {
                let name = self.record.details.lock().name.clone();
                Ok(if name.is_empty() { Reply::Null } else { Reply::text(&name) })
            }
            ("ID", []) => Ok(Reply::Int(self.record.id as i64)),
            ("SETINFO", [attribute, value]) => Ok(self.set_library(attribute, value)),
            ("NO-EVICT" | "NO-TOUCH", [_]) => Ok(Reply::OK),
            ("REPLY", [mode]) => self.replies.set(mode),
            ("INFO", []) => Ok(Reply::Text(self.describe_client(&self.record))),
            ("LIST", filters) => self.list_clients(filters),
            ("KILL", filters @ [_, ..]) => match self.kill_clients(filters) {
                Ok((reply, true)) => return Step::Close(reply),
                killed => killed.map(|(reply, _)| reply),
            },
            ("UNBLOCK", [id, mode @ ..]) if mode.len() <= 1 => self.unblock_client(id, mode.first()),
            ("HELP", []) => Ok(help_reply("CLIENT", &FORMS)),
            ("TRACKING" | "CACHING" | "TRACKINGINFO" | "GETREDIR", _) => Err(Failure::new(
                "ERR client-side caching (CLIENT TRACKING) is not supported by UNDB; turn it off in the client",
            )),
            (known, _) if FORMS.iter().any(|form| form.split(' ').next() == Some(known)) => {
                Ok(wrong_arity(&format!("client|{}", known.to_ascii_lowercase())))
            }
            _ => Ok(unknown_subcommand("CLIENT", &words[0])),
        };
        Step::Answer(reply.unwrap_or_else(|failure| Reply::Error(failure.0)))
    }

    /// Sets the connection's name, or returns the reason why not.
    pub(super) fn rename(&mut self, name: &[u8]) -> Option<Reply> {
        if name.len() > NAME_BYTES_MAX {
            return Some(Reply::error(format!("ERR Client names have at most {NAME_BYTES_MAX} bytes.")));
        }
        if !name.iter().all(u8::is_ascii_graphic) {
            return Some(Reply::error(
                "ERR Client names cannot contain spaces, newlines or special characters.",
            ));
        }
        self.record.details.lock().name = String::from_utf8_lossy(name).into_owned();
        None
    }

    fn set_library(&self, attribute: &[u8], value: &[u8]) -> Reply {
        let shown = |byte: &u8| if byte.is_ascii_graphic() { char::from(*byte) } else { '_' };
        let value = value.iter().take(NAME_BYTES_MAX).map(shown).collect();
        let mut details = self.record.details.lock();
        match &attribute.to_ascii_uppercase()[..] {
            b"LIB-NAME" => details.library = value,
            b"LIB-VER" => details.library_version = value,
            _ => {}
        }
        Reply::OK
    }

    fn may_see(&self, client: &ClientRecord) -> bool {
        self.who.user.as_ref().is_none_or(|user| client.details.lock().user.as_ref() == Some(&user.name))
    }

    fn visible_clients(&self) -> Selection {
        self.shared.clients.all().into_iter().filter(|client| self.may_see(client)).collect()
    }

    fn list_clients(&self, filters: &[Bytes]) -> Result<Reply, Failure> {
        let mut clients = self.visible_clients();
        match filters {
            [] => {}
            [word, kind] if word.eq_ignore_ascii_case(b"TYPE") => keep_type(&mut clients, kind)?,
            [word, ids @ ..] if word.eq_ignore_ascii_case(b"ID") && !ids.is_empty() => {
                let ids: Option<Vec<i64>> = ids.iter().map(|id| parse_integer(id)).collect();
                let mut ids = ids.ok_or(Failure::new("ERR Invalid client ID"))?;
                ids.sort_unstable();
                clients.retain(|client| ids.binary_search(&(client.id as i64)).is_ok());
            }
            _ => return Err(Failure::SYNTAX),
        }
        Ok(Reply::Text(clients.iter().map(|client| self.describe_client(client)).collect()))
    }

    /// Also returns whether this connection is among the killed ones. It is closed after its reply.
    fn kill_clients(&self, filters: &[Bytes]) -> Result<(Reply, bool), Failure> {
        let mut clients = self.visible_clients();
        let reply = if let [address] = filters {
            clients.retain(|client| is_address(client.details.lock().address, address));
            if clients.is_empty() {
                return Err(Failure::new("ERR No such client"));
            }
            Reply::OK
        } else {
            if keep_matching(&mut clients, filters)? {
                clients.retain(|client| client.id != self.record.id);
            }
            Reply::Int(clients.len() as i64)
        };
        let (own, others): (Selection, Selection) =
            clients.into_iter().partition(|client| client.id == self.record.id);
        others.iter().for_each(|client| client.killed.cancel());
        Ok((reply, !own.is_empty()))
    }

    fn unblock_client(&self, id: &[u8], mode: Option<&Bytes>) -> Result<Reply, Failure> {
        let with_error = mode.is_some_and(|mode| mode.eq_ignore_ascii_case(b"ERROR"));
        if !with_error && mode.is_some_and(|mode| !mode.eq_ignore_ascii_case(b"TIMEOUT")) {
            return Err(Failure::new("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
        }
        let client = self.shared.clients.get(parse_integer(id).ok_or(Failure::NOT_AN_INTEGER)? as u64);
        let Some(client) = client.filter(|client| client.is_blocked() && self.may_see(client)) else {
            return Ok(Reply::Int(0));
        };
        let interrupt = {
            let mut details = client.details.lock();
            details.is_unblocked_with_error |= with_error && details.interrupt.is_some();
            details.interrupt.take()
        };
        Ok(Reply::flag(interrupt.inspect(|interrupt| interrupt.cancel()).is_some()))
    }

    /// One line of CLIENT LIST. Clients parse every field of Redis, so the sizes of buffers are there, as zeros.
    fn describe_client(&self, client: &ClientRecord) -> String {
        let details = client.details.lock().clone();
        let address = |address: Option<SocketAddr>| {
            address.map_or("0.0.0.0:0".to_owned(), |address| address.to_string())
        };
        let number = self.shared.tables.numbered().iter().position(|numbered| *numbered == details.table);
        let (command, used) = details.last_command.unwrap_or(("NULL", client.connected));
        let [channels, patterns, shard_channels] = details.subscriptions;
        let flags = [
            (details.subscriptions != [0; 3], 'P'),
            (details.queued.is_some(), 'x'),
            (client.is_blocked(), 'b'),
        ];
        let flags: String = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect();
        format!(
            "id={} addr={} laddr={} name={} age={} idle={} flags={} db={} sub={channels} psub={patterns} \
             ssub={shard_channels} multi={} qbuf=0 qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0 cmd={command} \
             user={} resp={} lib-name={} lib-ver={} table={}\n",
            client.id,
            address(details.address),
            address(details.local_address),
            details.name,
            client.connected.elapsed().as_secs(),
            used.elapsed().as_secs(),
            if flags.is_empty() { "N" } else { &flags },
            number.map_or(-1, |number| number as i64),
            details.queued.map_or(-1, |queued| queued as i64),
            details.user.as_deref().unwrap_or("default"),
            if details.is_resp3 { 3 } else { 2 },
            details.library,
            details.library_version,
            details.table,
        )
    }
}

/// Applies the filters of CLIENT KILL, and returns the value of SKIPME.
fn keep_matching(clients: &mut Selection, filters: &[Bytes]) -> Result<bool, Failure> {
    if filters.len() > 2 * FILTERS_MAX {
        return Err(Failure::new(format!("ERR CLIENT KILL takes at most {FILTERS_MAX} filters")));
    }
    let mut skips_me = true;
    for pair in filters.chunks(2) {
        let [word, value] = pair else { return Err(Failure::SYNTAX) };
        match &word.to_ascii_uppercase()[..] {
            b"ID" => {
                let id = parse_integer(value).filter(|id| *id > 0);
                let id = id.ok_or(Failure::new("ERR client-id should be greater than 0"))?;
                clients.retain(|client| client.id == id as u64);
            }
            b"ADDR" => clients.retain(|client| is_address(client.details.lock().address, value)),
            b"LADDR" => clients.retain(|client| is_address(client.details.lock().local_address, value)),
            b"USER" => clients.retain(|client| {
                client.details.lock().user.as_deref().unwrap_or("default").as_bytes() == value
            }),
            b"TYPE" => keep_type(clients, value)?,
            b"SKIPME" if value.eq_ignore_ascii_case(b"yes") => skips_me = true,
            b"SKIPME" if value.eq_ignore_ascii_case(b"no") => skips_me = false,
            _ => return Err(Failure::SYNTAX),
        }
    }
    Ok(skips_me)
}

fn keep_type(clients: &mut Selection, kind: &[u8]) -> Result<(), Failure> {
    match &kind.to_ascii_lowercase()[..] {
        b"normal" => clients.retain(|client| !client.is_subscriber()),
        b"pubsub" => clients.retain(|client| client.is_subscriber()),
        b"master" | b"replica" | b"slave" => clients.clear(),
        other => {
            let shown = String::from_utf8_lossy(&other[..other.len().min(128)]);
            return Err(Failure::new(format!("ERR Unknown client type '{shown}'")));
        }
    }
    Ok(())
}

fn is_address(address: Option<SocketAddr>, text: &[u8]) -> bool {
    address.is_some_and(|address| address.to_string().as_bytes() == text)
}
