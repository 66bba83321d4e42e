//! Accepting: connections are taken at once, and their handshakes run beside one another, so that a slow
//! peer holds up nobody.

use super::connection::{Connection, Io};
use super::handshake::{Certificates, handshake};
use super::slots::{Limits, Slot, Slots};
use super::{Reason, Speaks, count};
use crate::tls::Tls;
use crate::{Concern, Concerns};
use rustls::ServerConfig;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::Instant;

const ACCEPT_AGAIN: Duration = Duration::from_millis(50);
const LOG_AGAIN: Duration = Duration::from_secs(10);
const OUT_OF_DESCRIPTORS: &str =
    "cannot accept connections: out of file descriptors; raise the hard limit of open files";
/// A peer that went away without a word is found out after two minutes, however long it may be idle.
const KEEP_ALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEP_ALIVE_PROBES: u32 = 4;

/// A port that hands on connections that are worth an answer.
#[derive(Debug)]
pub struct Listener {
    tcp: TcpListener,
    tls: Option<Certificates>,
    speaks: Speaks,
    slots: Arc<Slots>,
    handshakes: JoinSet<Option<Connection>>,
    logged: Option<Instant>,
}

impl Listener {
    /// With `tls` only connections with it are handed on, each with the newest certificates.
    pub fn new(tcp: TcpListener, tls: Option<Tls>, speaks: Speaks) -> Self {
        Self::within(Slots::of_process(), tcp, tls.map(Certificates::Process), speaks)
    }

    /// For HTTPS with certificates that are not those of the cluster, and few callers. It has room of its own, for
    /// `strangers_max` and as many that were let in; their descriptors are among those kept for files.
    pub fn apart(tcp: TcpListener, tls: ServerConfig, strangers_max: usize) -> Self {
        let limits = Limits { open: 2 * strangers_max, new: strangers_max, clients: strangers_max };
        Self::within(Slots::new(limits), tcp, Some(Certificates::Own(Arc::new(tls))), Speaks::Http)
    }

    pub(super) fn within(
        slots: Arc<Slots>,
        tcp: TcpListener,
        tls: Option<Certificates>,
        speaks: Speaks,
    ) -> Self {
        for reason in Reason::ALL {
            // A metric that is never counted is not shown, and an alert on it would never be seen to work.
            count(speaks, reason, 0);
        }
        Self { tcp, tls, speaks, slots, handshakes: JoinSet::new(), logged: None }
    }

    /// Where it listens.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// The next connection, after its handshake. It never fails, and may be cancelled.
    pub async fn accept(&mut self) -> Connection {
        loop {
            let busy = !self.handshakes.is_empty();
            let accepted = tokio::select! {
                done = self.handshakes.join_next(), if busy => match done {
                    Some(Ok(Some(connection))) => return connection,
                    _ => continue,
                },
                accepted = self.tcp.accept() => accepted,
            };
            match accepted {
                Ok((stream, from)) => {
                    if let Some(connection) = self.admit(stream, from) {
                        return connection;
                    }
                }
                Err(error) => self.wait_after(&error).await,
            }
        }
    }

    fn admit(&mut self, stream: TcpStream, from: SocketAddr) -> Option<Connection> {
        let Some(slot) = self.slots.take(from.ip()) else {
            count(self.speaks, Reason::NoRoom, 1);
            return None;
        };
        if let Err(error) = prepare(&stream) {
            tracing::debug!(%error, %from, "connection without keep-alive");
        }
        let speaks = self.speaks;
        let Some(tls) = self.tls.clone() else {
            return Some(Connection::new(Io::Plain(stream), from, speaks, slot));
        };
        self.handshakes.spawn(secured(stream, from, tls, speaks, slot));
        None
    }

    /// Most errors are those of one connection that is gone again. Without descriptors the same connection
    /// would be tried again at once, for ever.
    async fn wait_after(&mut self, error: &io::Error) {
        if !is_out_of_descriptors(error) {
            return tracing::debug!(%error, "connection gone before it was accepted");
        }
        count(self.speaks, Reason::Descriptors, 1);
        let pushed_out = self.slots.push_out();
        if self.logged.is_none_or(|at| at.elapsed() > LOG_AGAIN) {
            self.logged = Some(Instant::now());
            tracing::error!(%error, pushed_out, in_status = true, "{OUT_OF_DESCRIPTORS}");
            Concerns::of_process()
                .note(Concern::warning("file descriptors", OUT_OF_DESCRIPTORS), 6 * LOG_AGAIN);
        }
        tokio::time::sleep(ACCEPT_AGAIN).await;
    }
}

async fn secured(
    stream: TcpStream,
    from: SocketAddr,
    tls: Certificates,
    speaks: Speaks,
    slot: Slot,
) -> Option<Connection> {
    let out = slot.held().out().clone();
    let io = tokio::select! {
        io = handshake(stream, &tls, speaks) => io,
        () = out.cancelled() => {
            count(speaks, Reason::PushedOut, 1);
            return None;
        }
    };
    if io.is_none() {
        count(speaks, Reason::Handshake, 1);
    }
    Some(Connection::new(io?, from, speaks, slot))
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEP_ALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEP_ALIVE_INTERVAL)?;
    Ok(sockopt::set_tcp_keepcnt(stream, KEEP_ALIVE_PROBES)?)
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    use rustix::io::Errno;
    // NOBUFS and NOMEM are the kernel's own want of room, and pass likewise.
    let passing = [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM];
    Errno::from_io_error(error).is_some_and(|errno| passing.contains(&errno))
}

#[cfg(test)]
mod tests {
    use super::super::Standing;
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn listener(speaks: Speaks) -> (Listener, SocketAddr) {
        let slots = Slots::new(Limits { open: 8, new: 3, clients: 4 });
        let tcp = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = tcp.local_addr().expect("bound");
        (Listener::within(slots, tcp, None, speaks), address)
    }

    async fn connect(listener: &mut Listener, address: SocketAddr) -> (TcpStream, Connection) {
        let (ours, theirs) = tokio::join!(TcpStream::connect(address), listener.accept());
        (ours.expect("connected"), theirs)
    }

    async fn says(connection: &mut Connection) -> String {
        let mut byte = [0];
        match connection.read(&mut byte).await {
            Ok(_) => String::from_utf8_lossy(&byte).into_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[tokio::test]
    async fn idle_strangers_push_out_one_another_and_never_who_was_let_in() {
        let (mut listener, address) = listener(Speaks::Resp).await;
        let (mut ours, mut client) = connect(&mut listener, address).await;
        client.peer().let_in(Standing::Client).expect("the first");
        let mut strangers = Vec::new();
        for _ in 0..7 {
            strangers.push(connect(&mut listener, address).await);
        }
        for (_, stranger) in &mut strangers[..4] {
            assert_eq!(says(stranger).await, "pushed_out");
        }
        ours.write_all(b"a").await.expect("still open");
        assert_eq!(says(&mut client).await, "a");
        strangers[6].0.write_all(b"b").await.expect("the newest are still there");
        assert_eq!(says(&mut strangers[6].1).await, "b");
    }

    #[tokio::test]
    async fn a_hundred_strangers_cannot_all_leave_us_a_second_of_tiny_frames() {
        let (mut listener, address) = listener(Speaks::Rpc).await;
        listener.slots = Slots::new(Limits::of_descriptors(u64::MAX));
        let mut all = Vec::new();
        for _ in 0..100 {
            let (mut stream, mut connection) = connect(&mut listener, address).await;
            stream.write_all(&[0; 15_000]).await.expect("sent");
            connection.read_exact(&mut [0; 15_000]).await.expect("heard");
            all.push((stream, connection));
        }
        let said = futures::FutureExt::now_or_never(tokio::task::unconstrained(says(&mut all[0].1)));
        assert_eq!(said.as_deref(), Some("pushed_out"));
    }

    #[tokio::test]
    async fn a_connection_that_is_given_up_ends_though_it_was_let_in() {
        let (mut listener, address) = listener(Speaks::Rpc).await;
        let (mut ours, mut connection) = connect(&mut listener, address).await;
        let peer = connection.peer().clone();
        peer.let_in(Standing::Client).expect("the first");
        assert_eq!(peer.keep(|| 1), connection.peer().keep(|| 2), "one thing for all its calls");
        ours.write_all(b"a").await.expect("open");
        assert_eq!(says(&mut connection).await, "a");
        peer.give_up();
        assert_eq!(says(&mut connection).await, "stalled");
    }

    #[tokio::test(start_paused = true)]
    async fn who_says_nothing_is_cut_off_and_who_has_spoken_may_be_idle() {
        for speaks in [Speaks::Rpc, Speaks::Http, Speaks::Resp] {
            let (mut listener, address) = listener(speaks).await;
            let (mut ours, mut connection) = connect(&mut listener, address).await;
            assert_eq!(says(&mut connection).await, "silent");
            let (mut second, mut spoken) = connect(&mut listener, address).await;
            second.write_all(b"a").await.expect("open");
            assert_eq!(says(&mut spoken).await, "a");
            let waited = tokio::time::timeout(Duration::from_secs(3600), says(&mut spoken)).await;
            assert_eq!(waited.ok().as_deref(), (speaks == Speaks::Http).then_some("idle"), "{speaks:?}");
            drop(connection);
            assert_eq!(ours.read(&mut [0]).await.expect("closed in order"), 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_admitted_redis_client_may_stay_unused() {
        let (mut listener, address) = listener(Speaks::Resp).await;
        let (mut ours, mut connection) = connect(&mut listener, address).await;
        connection.peer().let_in(Standing::Client).expect("the first");
        let waited = tokio::time::timeout(Duration::from_secs(3600), says(&mut connection)).await;
        assert_eq!(waited.ok(), None);
        ours.write_all(b"a").await.expect("still open");
        assert_eq!(says(&mut connection).await, "a");
    }

    #[tokio::test(start_paused = true)]
    async fn who_does_not_read_is_cut_off_after_a_minute_not_at_once() {
        let (mut listener, address) = listener(Speaks::Resp).await;
        let (_ours, mut connection) = connect(&mut listener, address).await;
        connection.peer().let_in(Standing::Client).expect("the first");
        tokio::time::advance(Duration::from_secs(900)).await;
        let began = Instant::now();
        let error = connection.write_all(&vec![0; 64 << 20]).await.expect_err("nobody reads");
        assert_eq!(error.to_string(), "stalled");
        assert!(began.elapsed() >= Duration::from_secs(60));
    }

    #[tokio::test]
    async fn who_guesses_tokens_is_cut_off_with_the_next_words() {
        let (mut listener, address) = listener(Speaks::Rpc).await;
        let (mut ours, mut connection) = connect(&mut listener, address).await;
        for _ in 0..10 {
            ours.write_all(b"a").await.expect("open");
            assert_eq!(says(&mut connection).await, "a");
            connection.peer().has_guessed();
        }
        ours.write_all(b"a").await.expect("open");
        assert_eq!(says(&mut connection).await, "guessing");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stranger_is_heard_slowly_and_who_is_let_in_at_once() {
        let (mut listener, address) = listener(Speaks::Rpc).await;
        let (mut ours, mut connection) = connect(&mut listener, address).await;
        tokio::spawn(async move { ours.write_all(&vec![0; 1 << 20]).await });
        let mut part = vec![0; 8 << 10];
        let mut received = connection.read(&mut part).await.expect("open");
        // From now on only being held back takes time.
        let mut began = Instant::now();
        while began.elapsed() < Duration::from_secs(10) {
            received += connection.read(&mut part).await.expect("open");
        }
        assert!((80 << 10..300 << 10).contains(&received), "{received} bytes in 10 s");
        let peer = connection.peer().clone();
        let rest = async {
            while received < 1 << 20 {
                received += connection.read(&mut part).await.expect("open");
            }
        };
        let lets_in = async {
            tokio::task::yield_now().await;
            began = Instant::now();
            peer.let_in(Standing::Client).expect("the first");
        };
        tokio::join!(rest, lets_in);
        assert!(began.elapsed() < Duration::from_secs(1));
    }

    #[test]
    fn only_want_of_descriptors_makes_the_listener_wait() {
        use rustix::io::Errno;
        assert!(is_out_of_descriptors(&Errno::MFILE.into()));
        assert!(!is_out_of_descriptors(&Errno::CONNABORTED.into()));
    }
}
