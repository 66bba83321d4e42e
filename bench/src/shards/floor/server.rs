//! One process of the floor. The leader is an ordinary client of its followers, so all three run the same loop.
//!
//! A request is an operation, the length of the key, the key and the value. Its response is the value that was read, and is
//! empty for a write or a missing key. Responses have the order of the requests.

use super::frames::{self, BUFFER_BYTES, Decoder};
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc;

pub const READ: u8 = 0;
pub const WRITE: u8 = 1;
/// Direct I/O needs this alignment of buffers, offsets and lengths.
const BLOCK_BYTES: usize = 4096;
/// The log restarts at the beginning of its file after this size, like a log that reuses its segments.
const LOG_BYTES_MAX: u64 = 64 << 20;

/// Serves one connection after the other, until an error occurs.
pub fn serve(listener: &TcpListener, followers: &[SocketAddr], log: &Path) -> io::Result<()> {
    let (mut log, mut followers) = (Log::create(log)?, Followers::connect(followers)?);
    let mut records: HashMap<Vec<u8>, Vec<u8>> = HashMap::new();
    let (mut batch, mut responses) = (Vec::new(), Vec::new());
    loop {
        let (mut client, mut decoder) = (listener.accept()?.0, Decoder::new());
        client.set_nodelay(true)?;
        while receive(&mut client, &mut decoder)? {
            let mut writes = 0;
            while let Some(frame) = decoder.frame()? {
                let (operation, key, value) =
                    parse(frame.body).ok_or_else(|| io::Error::other("a request is truncated"))?;
                if operation == READ {
                    frames::append(&mut responses, &[records.get(key).map_or(&[], Vec::as_slice)]);
                    continue;
                }
                match records.get_mut(key) {
                    Some(stored) => value.clone_into(stored),
                    None => drop(records.insert(key.to_vec(), value.to_vec())),
                }
                batch.extend_from_slice(frame.with_header);
                frames::append(&mut responses, &[]);
                writes += 1;
            }
            if writes > 0 {
                followers.send(&batch, writes)?;
                log.append(&batch)?;
                followers.wait_for_one()?;
            }
            client.write_all(&responses)?;
            batch.clear();
            responses.clear();
        }
    }
}

fn parse(request: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let ([operation, key_len], rest) = request.split_first_chunk()?;
    let (key, value) = rest.split_at_checked(usize::from(*key_len))?;
    Some((*operation, key, value))
}

fn receive(stream: &mut TcpStream, decoder: &mut Decoder) -> io::Result<bool> {
    let bytes = stream.read(decoder.space())?;
    Ok(decoder.received(bytes))
}

struct Log {
    file: File,
    offset: u64,
    /// Has room for the largest batch at an aligned address.
    buffer: Vec<u8>,
}

impl Log {
    /// Uses direct I/O if the file system supports it.
    fn create(path: &Path) -> io::Result<Self> {
        let buffered = File::create(path)?;
        let direct =
            File::options().write(true).custom_flags(rustix::fs::OFlags::DIRECT.bits() as i32).open(path);
        Ok(Self { file: direct.unwrap_or(buffered), offset: 0, buffer: vec![0; BUFFER_BYTES + BLOCK_BYTES] })
    }

    /// Writes a batch, padded to whole blocks, and syncs it.
    fn append(&mut self, batch: &[u8]) -> io::Result<()> {
        let aligned = self.buffer.as_ptr().align_offset(BLOCK_BYTES);
        let blocks = &mut self.buffer[aligned..][..batch.len().next_multiple_of(BLOCK_BYTES)];
        blocks[..batch.len()].copy_from_slice(batch);
        blocks[batch.len()..].fill(0);
        if self.offset >= LOG_BYTES_MAX {
            self.offset = 0;
        }
        self.file.write_all_at(blocks, self.offset)?;
        self.offset += blocks.len() as u64;
        self.file.sync_data()
    }
}

/// The two followers of the leader. A follower has none.
struct Followers {
    streams: Vec<TcpStream>,
    sent_writes: u64,
    /// Each message is the total number of writes that one follower has synced.
    synced_writes: mpsc::Receiver<u64>,
}

impl Followers {
    fn connect(addresses: &[SocketAddr]) -> io::Result<Self> {
        let ((sender, synced_writes), mut streams) = (mpsc::channel(), Vec::new());
        for address in addresses {
            let stream = TcpStream::connect(address)?;
            stream.set_nodelay(true)?;
            let (responses, sender) = (stream.try_clone()?, sender.clone());
            std::thread::spawn(move || count_responses(responses, &sender));
            streams.push(stream);
        }
        Ok(Self { streams, sent_writes: 0, synced_writes })
    }

    fn send(&mut self, batch: &[u8], writes: u64) -> io::Result<()> {
        self.sent_writes += writes;
        self.streams.iter_mut().try_for_each(|stream| stream.write_all(batch))
    }

    /// Waits until one follower has synced all that was sent. With the leader, that is a majority.
    fn wait_for_one(&self) -> io::Result<()> {
        if self.streams.is_empty() || self.synced_writes.iter().any(|synced| synced >= self.sent_writes) {
            return Ok(());
        }
        Err(io::Error::other("both followers have disconnected"))
    }
}

fn count_responses(mut stream: TcpStream, synced_writes: &mpsc::Sender<u64>) -> io::Result<()> {
    let (mut decoder, mut count) = (Decoder::new(), 0);
    while receive(&mut stream, &mut decoder)? {
        while decoder.frame()?.is_some() {
            count += 1;
        }
        synced_writes.send(count).map_err(io::Error::other)?;
    }
    Ok(())
}
