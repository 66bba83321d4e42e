//! The files of an encrypted backup, format version 2. Pure, but for random numbers.
//!
//! ```text
//! file   "UNDBBACK" | 2 u32 LE | id of a key, 16 bytes | salt, 32 bytes | XXH3 of these, u64 LE | AES-256-GCM(file of version 1)
//!
//! key of the key file --> ID/head, which holds the DataKey of its backup --> done, parts, the objects in its folder
//! a Link holds the DataKey of the folder that it points into
//! ```
//! So a backup needs one key of the key file, and only for its head. One that is taken with a new key shares the chunks of
//! earlier ones and does without their keys: nothing is written again for a rotation.
//!
//! - Each file has a key of its own, from its salt and its path: it opens under no other name, and a nonce of zeros is safe.
//! - The header has a checksum, so that damage is never taken for a missing key.

use crate::format::{ENCRYPTED_VERSION, MAGIC};
use crate::{Error, Result};
use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{hkdf, hmac};
use std::fmt;
use std::ops::Range;
use undb_keys::KeyFile;
use xxhash_rust::xxh3::xxh3_64;

/// Zeros in all files but a head.
const KEY_ID: Range<usize> = 12..28;
const SALT: Range<usize> = 28..60;
const HEADER_BYTES: usize = 68;

/// Opens the files of one folder. It lies only in files that are encrypted themselves.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub struct DataKey {
    #[prost(bytes = "bytes", tag = "1")]
    secret: Bytes,
}

impl DataKey {
    /// A new one.
    pub fn generate() -> Self {
        Self { secret: Bytes::copy_from_slice(&rand::random::<[u8; 32]>()) }
    }

    /// What opens the heads that name this key of a key file; none: it is not in it.
    pub fn of_heads(key_file: &KeyFile, key_id: &str) -> Option<Self> {
        Some(Self { secret: key_file.derive(key_id, "undb backup heads")?.into() })
    }

    /// The name of an object. Its checksum would let anybody confirm a guess of what it holds.
    pub fn name_of(&self, sum: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.secret), sum).as_ref().to_vec()
    }

    /// `key_id` is empty but for a head.
    pub fn encrypt(&self, key_id: &str, path: &str, plain: &[u8]) -> Vec<u8> {
        let mut file = Vec::with_capacity(HEADER_BYTES + plain.len() + AES_256_GCM.tag_len());
        file.extend_from_slice(MAGIC);
        file.extend(ENCRYPTED_VERSION.to_le_bytes());
        file.extend(key_id.bytes());
        file.resize(KEY_ID.end, 0);
        file.extend(rand::random::<[u8; 32]>());
        let sum = xxh3_64(&file);
        file.extend(sum.to_le_bytes());
        file.extend_from_slice(plain);
        let (header, body) = file.split_at_mut(HEADER_BYTES);
        let tag = self.of_file(header, path).seal_in_place_separate_tag(nonce(), Aad::from(&*header), body);
        file.extend_from_slice(tag.expect("GCM takes 64 GiB").as_ref());
        file
    }

    /// What [`DataKey::encrypt`] was given.
    pub fn decrypt(&self, path: &str, file: &[u8]) -> Result<Vec<u8>> {
        let damaged = |why: &str| Error::Damaged(format!("{path} {why}"));
        let header =
            header(path, file)?.ok_or_else(|| damaged("does not have the header of an encrypted file"))?;
        let mut body = file[HEADER_BYTES..].to_vec();
        let plain = self.of_file(header, path).open_in_place(nonce(), Aad::from(header), &mut body);
        let len = plain.map_err(|_| damaged("is truncated, was modified, or was renamed"))?.len();
        body.truncate(len);
        Ok(body)
    }

    fn of_file(&self, header: &[u8], path: &str) -> LessSafeKey {
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, &header[SALT]).extract(&self.secret);
        let purpose = ["undb backup file ".as_bytes(), path.as_bytes()];
        let key = extracted.expand(&purpose, &AES_256_GCM).expect("32 bytes are one output of SHA-256");
        LessSafeKey::new(UnboundKey::from(key))
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DataKey")
    }
}

/// The key that a head needs; none: the file is not encrypted.
pub fn key_id(path: &str, file: &[u8]) -> Result<Option<String>> {
    match header(path, file)?.map(|header| &header[KEY_ID]) {
        None => Ok(None),
        Some(id) if id.iter().all(u8::is_ascii_hexdigit) => Ok(Some(String::from_utf8_lossy(id).into())),
        Some(_) => Err(Error::Damaged(format!("{path} has the contents of another file"))),
    }
}

/// None: it is of another version, or no file of a backup.
fn header<'a>(path: &str, file: &'a [u8]) -> Result<Option<&'a [u8]>> {
    if !file.strip_prefix(MAGIC).is_some_and(|rest| rest.starts_with(&ENCRYPTED_VERSION.to_le_bytes())) {
        return Ok(None);
    }
    match file.get(..HEADER_BYTES) {
        Some(header) if header[SALT.end..] == xxh3_64(&header[..SALT.end]).to_le_bytes() => Ok(Some(header)),
        _ => Err(Error::Damaged(format!("{path} is truncated or has a corrupted header"))),
    }
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}
