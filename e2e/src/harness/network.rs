//! Partitions without privileges: stores, control and metadata are reached through relays, which can hold everything back
//! that one process sends or is sent. Nothing is refused or closed, as with a cable that is pulled.

use super::{HarnessError, Result, Role, unused_address};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The relays of one cluster; they end with it.
#[derive(Default)]
pub struct Network {
    cut: Arc<watch::Sender<Option<Cut>>>,
    relays: parking_lot::Mutex<JoinSet<()>>,
}

/// A process that is cut off.
#[derive(Clone)]
struct Cut {
    name: String,
    id: u32,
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
        self.relays.lock().spawn(accept(listener, role.name.clone(), back, self.cut.subscribe()));
        Ok(())
    }

    /// From now on this process reaches none of them, and nobody reaches it.
    pub fn cut_off(&self, name: &str, id: u32) {
        self.cut.send_replace(Some(Cut { name: name.into(), id }));
    }

    /// What was held back arrives.
    pub fn heal(&self) {
        self.cut.send_replace(None);
    }
}

async fn accept(listener: TcpListener, name: String, back: String, cut: watch::Receiver<Option<Cut>>) {
    let mut connections = JoinSet::new();
    while let Ok((caller, from)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let (name, back, cut) = (name.clone(), back.clone(), cut.clone());
        connections.spawn(async move {
            let called = TcpStream::connect(back).await?;
            caller.set_nodelay(true).and(called.set_nodelay(true))?;
            let is_held = |cut: &Cut| cut.name == name || has_port(cut.id, from.port());
            let ((caller_says, to_caller), (called_says, to_called)) =
                (caller.into_split(), called.into_split());
            tokio::select! {
                ended = pass(caller_says, to_called, cut.clone(), &is_held) => ended,
                ended = pass(called_says, to_caller, cut, &is_held) => ended,
            }
        });
    }
}

async fn pass(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut cut: watch::Receiver<Option<Cut>>,
    is_held: &(impl Fn(&Cut) -> bool + Sync),
) -> std::io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    cut.mark_changed();
    loop {
        let len = from.read(&mut buffer).await?;
        // Asked once for each cut: it takes a look into /proc.
        if cut.has_changed().unwrap_or(false) {
            cut.wait_for(|cut| !cut.as_ref().is_some_and(is_held)).await.map_err(std::io::Error::other)?;
        }
        if len == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..len]).await?;
    }
}

/// True when a process has a TCP socket with this local port.
fn has_port(id: u32, port: u16) -> bool {
    let (table, ending) =
        (std::fs::read_to_string("/proc/net/tcp").unwrap_or_default(), format!(":{port:04X}"));
    let socket = |line: &str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        columns.get(9).filter(|_| columns[1].ends_with(&ending)).map(|inode| format!("socket:[{inode}]"))
    };
    let sockets: Vec<String> = table.lines().filter_map(socket).collect();
    let open = std::fs::read_dir(format!("/proc/{id}/fd")).into_iter().flatten().flatten();
    open.flat_map(|entry| std::fs::read_link(entry.path()))
        .any(|file| sockets.iter().any(|s| file.as_os_str() == &s[..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_known_by_its_port_as_of_this_process_and_of_no_other() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let stream = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        let port = stream.local_addr().expect("bound").port();
        assert!(has_port(std::process::id(), port) && !has_port(std::os::unix::process::parent_id(), port));
    }
}
