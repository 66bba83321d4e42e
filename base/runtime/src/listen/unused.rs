//! Addresses for tests and harnesses that must write one down before a process listens on it.

use parking_lot::Mutex;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use tokio::net::TcpSocket;

/// Below those that the kernel gives to connections: one could take it before the process listens.
const PORTS: Range<u16> = 10_000..32_000;
const BLOCK_PORTS: u16 = 50;

/// The blocks of ports that this process has reserved.
struct Reservations {
    /// A UDP socket on the first port of a block keeps other processes from reserving it, and leaves TCP free.
    locks: Vec<UdpSocket>,
    /// The ports of the newest block that have not been handed out.
    left: Range<u16>,
}

impl Reservations {
    const fn new() -> Self {
        Self { locks: Vec::new(), left: 0..0 }
    }

    fn next_address(&mut self) -> io::Result<SocketAddr> {
        loop {
            match self.left.next().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))) {
                Some(address) if is_free(address)? => return Ok(address),
                Some(_) => {}
                None => self.reserve_block()?,
            }
        }
    }

    fn reserve_block(&mut self) -> io::Result<()> {
        let mut firsts: Vec<u16> = PORTS.step_by(BLOCK_PORTS.into()).collect();
        // A random order avoids the block of a process that has just ended, whose children may still be running.
        let offset = rand::random_range(0..firsts.len());
        firsts.rotate_left(offset);
        let reserve = |first: u16| Some((first, UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?));
        let found = firsts.into_iter().find_map(reserve);
        let (first, lock) =
            found.ok_or_else(|| io::Error::new(io::ErrorKind::AddrInUse, "every port is in use"))?;
        self.locks.push(lock);
        self.left = first..first + BLOCK_PORTS;
        Ok(())
    }
}

/// The probe does not listen: a child that another thread forks would inherit the socket and block the port for a moment.
fn is_free(address: SocketAddr) -> io::Result<bool> {
    let probe = TcpSocket::new_v4()?;
    probe.set_reuseaddr(true)?;
    Ok(probe.bind(address).is_ok())
}

/// An address of the loopback interface on which nobody listens. Until this process ends, no other caller in any process gets
/// the same one, so a server can be stopped and started again on it.
pub fn unused_address() -> io::Result<SocketAddr> {
    static RESERVATIONS: Mutex<Reservations> = Mutex::new(Reservations::new());
    RESERVATIONS.lock().next_address()
}

#[cfg(test)]
mod tests {
    use super::{Reservations, unused_address};
    use std::collections::HashSet;

    #[test]
    fn no_two_processes_of_a_test_get_the_same_address() {
        let addresses: HashSet<_> = (0..1000).map(|_| unused_address().expect("one is free")).collect();
        assert_eq!(addresses.len(), 1000);
    }

    #[test]
    fn tests_in_different_processes_get_different_addresses() {
        // Among 100 random choices of 440 blocks, two are almost certainly the same.
        let mut processes: Vec<_> = (0..100).map(|_| Reservations::new()).collect();
        let addresses: HashSet<_> =
            processes.iter_mut().map(|p| p.next_address().expect("one is free")).collect();
        assert_eq!(addresses.len(), 100);
    }
}
