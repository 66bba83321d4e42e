//! Relays a TCP connection with a delay, as the network between two data centres would.

use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

const CHUNK_BYTES: usize = 64 << 10;
const CHUNKS_IN_FLIGHT: usize = 1024;

/// Connects `caller` to the address `behind`, until either side closes. Each chunk also waits for `gate`, whose argument is
/// true for the direction towards the caller.
pub async fn relay<Open: Future<Output = ()>>(
    caller: TcpStream,
    behind: String,
    round_trip: Duration,
    gate: impl Fn(bool) -> Open,
) -> io::Result<()> {
    let called = TcpStream::connect(behind).await?;
    caller.set_nodelay(true).and(called.set_nodelay(true))?;
    let ((caller_says, to_caller), (called_says, to_called)) = (caller.into_split(), called.into_split());
    tokio::select! {
        ended = pass(caller_says, to_called, round_trip / 2, || gate(false)) => ended,
        ended = pass(called_says, to_caller, round_trip / 2, || gate(true)) => ended,
    }
}

async fn pass<Open: Future<Output = ()>>(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    delay: Duration,
    gate: impl Fn() -> Open,
) -> io::Result<()> {
    let (sender, mut in_flight) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_IN_FLIGHT);
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            sender.send((Instant::now() + delay, buffer[..len].to_vec())).await.map_err(io::Error::other)?;
        }
        Ok(())
    };
    let write = async move {
        while let Some((due, bytes)) = in_flight.recv().await {
            if Instant::now() < due {
                sleep_until(due).await;
            }
            gate().await;
            to.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::try_join!(read, write).map(drop)
}
