//! The integration tests of this crate. They form one program, so that they are compiled and linked once.

mod corruption;
mod real_server;
mod redis_server;
mod versions;

use bytes::Bytes;
use std::collections::BTreeMap;
use undb_rdb::{Entry, Error, Item, Reader};

const LIMIT: u64 = 64 << 20;

fn items(file: &[u8]) -> Result<Vec<Item>, Error> {
    Reader::new(file, LIMIT)?.collect()
}

/// Returns the keys of a valid file by name.
fn keys(file: &[u8]) -> BTreeMap<String, Entry> {
    let key = |item| match item {
        Item::Key(entry) => Some((String::from_utf8_lossy(&entry.key).into_owned(), entry)),
        Item::Skipped { .. } => None,
    };
    items(file).expect("a valid file").into_iter().filter_map(key).collect()
}

fn words(text: &str) -> Vec<Bytes> {
    text.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn pairs(text: &str) -> Vec<(Bytes, Bytes)> {
    words(text).chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect()
}

/// Appends the version of Redis 7.0 and a checksum to a type and a value.
fn sealed(body: &[u8]) -> Vec<u8> {
    sealed_as(body, 10)
}

fn sealed_as(body: &[u8], version: u16) -> Vec<u8> {
    let covered = [body, &version.to_le_bytes()].concat();
    let checksum = crc::Crc::<u64>::new(&crc::CRC_64_REDIS).checksum(&covered);
    [&covered[..], &checksum.to_le_bytes()].concat()
}
