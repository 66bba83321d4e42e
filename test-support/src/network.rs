//! Partitions without privileges: stores, control and metadata are reached through relays, which can hold everything back
//! that one process sends or is sent. Nothing is refused or closed, as with a cable that is pulled.
//! They can also damage a single link, which consists of the connections that one process opens to another.
//!
//! A *trap* stops a process at an exact step: once some words are in a log, all that it calls is held back. Relays read the logs
//! before they pass anything on, so what is sent behind that line does not arrive.

use super::{HarnessError, Result, Role, unused_address};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The relays of one cluster; they end with it.
#[derive(Default)]
pub struct Network {
    shared: Arc<Shared>,
    relays: parking_lot::Mutex<JoinSet<()>>,
}

#[derive(Default)]
struct Shared {
    cut: watch::Sender<Option<Cut>>,
    trap: parking_lot::Mutex<Option<Trap>>,
    links: watch::Sender<Vec<DamagedLink>>,
    slow_bytes: AtomicU64,
}

/// What is wrong with a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// Nothing arrives in either direction.
    Broken,
    /// Requests arrive, but responses do not.
    LosesResponses,
    /// In each direction of each connection, data waits for `delay`, and then flows at this rate.
    Slow { delay: Duration, bytes_per_s: u32 },
}

#[derive(Clone)]
struct DamagedLink {
    caller_id: u32,
    /// The name of the relay.
    called: String,
    /// The connections of the caller, as in a [`Cut`].
    connections: BTreeSet<(u16, u16)>,
    fault: LinkFault,
}

/// One direction of a relayed connection.
#[derive(Clone, Copy)]
struct Flow<'a> {
    called: &'a str,
    /// The port of the caller, and that of the relay.
    ports: (u16, u16),
    is_response: bool,
}

impl Flow<'_> {
    fn is_cut_off(self, cut: &Cut) -> bool {
        cut.name.as_deref() == Some(self.called) || cut.connections.contains(&self.ports)
    }

    fn fault(self, links: &[DamagedLink]) -> Option<LinkFault> {
        let is_own =
            |link: &&DamagedLink| link.called == self.called && link.connections.contains(&self.ports);
        links.iter().find(is_own).map(|link| link.fault)
    }

    fn is_blocked(self, links: &[DamagedLink]) -> bool {
        let fault = self.fault(links);
        fault == Some(LinkFault::Broken) || (self.is_response && fault == Some(LinkFault::LosesResponses))
    }
}

/// A process that is cut off.
#[derive(Clone)]
struct Cut {
    /// Of the relay that reaches it; none: it can still be called.
    name: Option<String>,
    id: u32,
    /// Its connections: their own ports, and those of the other ends.
    connections: BTreeSet<(u16, u16)>,
    /// The line that has sprung a trap.
    line: Option<String>,
}

struct Trap {
    /// Each with the beginning of a line that is not whole yet.
    logs: Vec<(File, Vec<u8>)>,
    words: &'static str,
    /// Of the process that is held.
    id: u32,
}

impl Trap {
    /// The first new line with its words.
    fn line(&mut self) -> Option<String> {
        self.logs.iter_mut().find_map(|(log, unread)| {
            log.read_to_end(unread).ok()?;
            let whole: Vec<u8> = unread.drain(..=unread.iter().rposition(|byte| *byte == b'\n')?).collect();
            String::from_utf8_lossy(&whole).lines().find(|line| line.contains(self.words)).map(str::to_owned)
        })
    }
}

impl Shared {
    fn look_at_trap(&self) {
        // Held until the cut is there: another relay must not slip through in between.
        let mut trap = self.trap.lock();
        if let Some((line, id)) = trap.as_mut().and_then(|trap| Some((trap.line()?, trap.id))) {
            self.cut.send_replace(Some(Cut {
                name: None,
                id,
                connections: connections(id),
                line: Some(line),
            }));
            *trap = None;
        }
    }

    /// Finds out whether a new connection to a relay belongs to a damaged link.
    async fn refresh_links(&self, called: &str) {
        let callers: Vec<u32> = self
            .links
            .borrow()
            .iter()
            .filter(|link| link.called == called)
            .map(|link| link.caller_id)
            .collect();
        for id in callers {
            let found = tokio::task::spawn_blocking(move || connections(id)).await.unwrap_or_default();
            self.links.send_modify(|links| {
                links
                    .iter_mut()
                    .filter(|link| link.caller_id == id)
                    .for_each(|link| link.connections.extend(&found));
            });
        }
    }

    /// Any process may have made it.
    async fn note_new_connection(&self) {
        let cut_id = {
            let _no_new_cut = self.trap.lock();
            self.cut.borrow().as_ref().map(|cut| cut.id)
        };
        let Some(id) = cut_id else { return };
        // On a busy machine this is slower than clients reconnect, and would starve the timer that ends the cut.
        let found = tokio::task::spawn_blocking(move || connections(id)).await.unwrap_or_default();
        self.cut.send_if_modified(|cut| {
            cut.as_mut().filter(|cut| cut.id == id).map(|cut| cut.connections.extend(found)).is_some()
        });
    }
}

impl Network {
    /// Puts a relay at the address of a role, and the role behind it.
    pub fn relay(&self, role: &mut Role) -> Result<()> {
        if !matches!(role.role, "store" | "control" | "meta") {
            return Ok(());
        }
        let (front, back) = (role.listen.clone(), unused_address()?);
        let moved = format!("listen = {back:?}\nadvertise = {front:?}");
        role.config = role.config.replacen(&format!("listen = {front:?}"), &moved, 1);
        let listen = || {
            let listener = std::net::TcpListener::bind(&front)?;
            listener.set_nonblocking(true)?;
            TcpListener::from_std(listener)
        };
        let listener = listen().map_err(HarnessError::io("listening for a relay"))?;
        self.relays.lock().spawn(accept(listener, role.name.clone(), back, self.shared.clone()));
        Ok(())
    }

    /// From now on this process reaches none of them, and nobody reaches it.
    pub fn cut_off(&self, name: &str, id: u32) {
        let _no_new_connection = self.shared.trap.lock();
        self.shared.cut.send_replace(Some(Cut {
            name: Some(name.into()),
            id,
            connections: connections(id),
            line: None,
        }));
    }

    /// Damages the link from the process with the ID `caller_id` to the process with the name `called`.
    pub async fn damage_link(&self, caller_id: u32, called: &str, fault: LinkFault) {
        let link = DamagedLink { caller_id, called: called.into(), connections: BTreeSet::new(), fault };
        self.shared.links.send_modify(|links| links.push(link));
        self.shared.refresh_links(called).await;
    }

    /// Returns how many bytes slow links have carried.
    pub fn slow_bytes(&self) -> u64 {
        self.shared.slow_bytes.load(Ordering::Relaxed)
    }

    /// Holds the calls of a process, from when a log in `dir` gets a line with these words.
    pub fn set_trap(&self, dir: &Path, words: &'static str, id: u32) -> Result<()> {
        let open = || {
            let mut logs = Vec::new();
            for entry in std::fs::read_dir(dir)? {
                let path = entry?.path();
                if path.extension().is_some_and(|extension| extension == "log") {
                    let mut log = File::open(path)?;
                    log.seek(SeekFrom::End(0))?;
                    logs.push((log, Vec::new()));
                }
            }
            Ok(logs)
        };
        let logs = open().map_err(HarnessError::io("opening the logs"))?;
        *self.shared.trap.lock() = Some(Trap { logs, words, id });
        Ok(())
    }

    /// Waits for the line.
    pub async fn sprung(&self) -> String {
        let line = |cut: &Option<Cut>| cut.as_ref()?.line.clone();
        let mut cut = self.shared.cut.subscribe();
        let sprung = cut.wait_for(|cut| line(cut).is_some()).await;
        sprung.ok().and_then(|cut| line(&cut)).unwrap_or_default()
    }

    /// What was held back arrives, and there is no trap.
    pub fn heal(&self) {
        *self.shared.trap.lock() = None;
        self.shared.cut.send_replace(None);
        self.shared.links.send_replace(Vec::new());
    }
}

async fn accept(listener: TcpListener, name: String, back: String, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    while let Ok((caller, from)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        shared.note_new_connection().await;
        let (name, back, shared) = (name.clone(), back.clone(), shared.clone());
        connections.spawn(async move {
            shared.refresh_links(&name).await;
            let called = TcpStream::connect(back).await?;
            caller.set_nodelay(true).and(called.set_nodelay(true))?;
            let ports = (from.port(), caller.local_addr()?.port());
            let requests = Flow { called: &name, ports, is_response: false };
            let ((caller_says, to_caller), (called_says, to_called)) =
                (caller.into_split(), called.into_split());
            tokio::select! {
                ended = pass(caller_says, to_called, &shared, requests) => ended,
                ended = pass(called_says, to_caller, &shared, Flow { is_response: true, ..requests }) => ended,
            }
        });
    }
}

async fn pass(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    shared: &Shared,
    flow: Flow<'_>,
) -> std::io::Result<()> {
    let (mut buffer, mut cut, mut links) =
        (vec![0; 64 << 10], shared.cut.subscribe(), shared.links.subscribe());
    loop {
        let len = from.read(&mut buffer).await?;
        shared.look_at_trap();
        let is_open = |cut: &Option<Cut>| cut.as_ref().is_none_or(|cut| !flow.is_cut_off(cut));
        cut.wait_for(is_open).await.map_err(std::io::Error::other)?;
        let fault = flow
            .fault(&links.wait_for(|links| !flow.is_blocked(links)).await.map_err(std::io::Error::other)?);
        if let Some(LinkFault::Slow { delay, bytes_per_s }) = fault {
            shared.slow_bytes.fetch_add(len as u64, Ordering::Relaxed);
            tokio::time::sleep(delay + Duration::from_secs(len as u64) / bytes_per_s).await;
        }
        if len == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..len]).await?;
    }
}

/// The local and the remote port of each TCP socket of a process. Takes many milliseconds.
fn connections(id: u32) -> BTreeSet<(u16, u16)> {
    let open = std::fs::read_dir(format!("/proc/{id}/fd")).into_iter().flatten().flatten();
    let open: BTreeSet<_> = open.flat_map(|entry| std::fs::read_link(entry.path())).collect();
    let ports = |line: &str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        open.get(Path::new(&format!("socket:[{}]", columns.get(9)?)))?;
        let port = |address: &str| u16::from_str_radix(address.rsplit(':').next()?, 16).ok();
        port(columns[1]).zip(port(columns[2]))
    };
    std::fs::read_to_string("/proc/net/tcp").unwrap_or_default().lines().filter_map(ports).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trap_springs_at_a_whole_new_line_with_its_words_and_at_no_old_one() {
        let (dir, network) = (tempfile::tempdir().expect("a directory"), Network::default());
        let mut log = File::create(dir.path().join("control.log")).expect("a log");
        let mut line_after = |text: &str| {
            std::io::Write::write_all(&mut log, text.as_bytes()).expect("written");
            network.shared.look_at_trap();
            network.shared.cut.borrow().clone().and_then(|cut| cut.line)
        };
        assert_eq!(line_after("an old step\n"), None);
        network.set_trap(dir.path(), "step", 1).expect("set");
        assert_eq!(line_after("something else\na new st"), None);
        assert_eq!(line_after("ep id=7\n").as_deref(), Some("a new step id=7"));
    }

    #[test]
    fn a_connection_is_known_by_its_ports_as_of_this_process_and_of_no_other() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let stream = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        let ports = (stream.local_addr().expect("bound").port(), stream.peer_addr().expect("bound").port());
        let has = |id| connections(id).contains(&ports);
        assert!(has(std::process::id()) && !has(std::os::unix::process::parent_id()));
    }
}
