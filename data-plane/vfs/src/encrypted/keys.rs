//! Master keys, which a person keeps, and data keys, which lie beside the data and are wrapped by one of those.
//!
//! ```text
//! key file       a key a line, 64 digits of base 16; the first wraps, all unwrap; `#` begins a line that says nothing
//! wrapped keys   version 1 | nonce, 12 bytes | the data keys, oldest first, 32 bytes each | tag, 16 bytes       AES-256-GCM
//! ```
//! No key is used as it is: its id, what wraps, and the key of a file are derived from it with HKDF-SHA256.

use std::fmt;
use std::io;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{self, HKDF_SHA256};
use ring::rand::{SecureRandom, SystemRandom};

use super::header::Salt;

const WRAPPED_VERSION: u8 = 1;
const KEY_LEN: usize = 32;

/// The name of a key. It gives nothing of the key away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyId(pub(super) [u8; 8]);

/// The keys of a key file; at least one.
#[derive(Clone, Debug)]
pub struct MasterKeys(Vec<Key>);

/// All data keys that the files of one directory may have, oldest first; at least one.
#[derive(Clone, Debug)]
pub struct DataKeys(Vec<Key>);

/// Data keys as anybody may see them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrappedKeys {
    /// Of the master key that opens them.
    pub key_id: String,
    /// Base 16.
    pub data_keys: String,
}

/// Why keys cannot be had. No message shows one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// A line of the key file is no key.
    #[error("line {line} is not a key of 64 hexadecimal digits")]
    Malformed {
        /// From 1.
        line: usize,
    },
    /// The key file has none.
    #[error("it contains no key")]
    Empty,
    /// The key file lacks the one that is needed.
    #[error("it has {found}, but not key {wanted}")]
    Missing {
        /// Its id.
        wanted: String,
        /// The ids of those that it has.
        found: String,
    },
    /// The right master key does not open them.
    #[error("the wrapped data keys were changed, or a newer release wrote them")]
    Damaged,
    /// A file is newer than the data keys, or is of another directory.
    #[error(
        "its data key {0} is not among this directory's keys: identity.json is older than the file, or \
         belongs to another store"
    )]
    UnknownDataKey(KeyId),
}

#[derive(Clone)]
struct Key {
    id: KeyId,
    secret: [u8; KEY_LEN],
}

impl MasterKeys {
    /// From the text of a key file.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        let lines = text.lines().map(str::trim).zip(1..);
        let keys =
            lines.filter(|(text, _)| !text.is_empty() && !text.starts_with('#')).map(|(text, line)| {
                let secret = from_hex(text).and_then(|bytes| bytes.try_into().ok());
                secret.map(Key::new).ok_or(KeyError::Malformed { line })
            });
        let keys: Vec<Key> = keys.collect::<Result<_, _>>()?;
        if keys.is_empty() { Err(KeyError::Empty) } else { Ok(Self(keys)) }
    }

    /// The lines of a key file for a new key.
    pub fn generate() -> io::Result<String> {
        let key = Key::new(random()?);
        Ok(format!("# key {}\n{}\n", key.id, to_hex(&key.secret)))
    }

    /// The one that wraps.
    pub fn first(&self) -> KeyId {
        self.0[0].id
    }

    /// In the order of the file.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.0.iter().map(|key| key.id)
    }

    /// With the first key.
    pub fn wrap(&self, keys: &DataKeys) -> io::Result<WrappedKeys> {
        let nonce: [u8; NONCE_LEN] = random()?;
        let mut sealed: Vec<u8> = keys.0.iter().flat_map(|key| key.secret).collect();
        self.0[0]
            .wrapper()
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
            .expect("GCM takes 64 GiB");
        let data_keys = to_hex(&[&[WRAPPED_VERSION][..], &nonce, &sealed].concat());
        Ok(WrappedKeys { key_id: self.first().to_string(), data_keys })
    }

    /// With whichever key has wrapped them.
    pub fn open(&self, wrapped: &WrappedKeys) -> Result<DataKeys, KeyError> {
        let Some(key) = self.0.iter().find(|key| key.id.to_string() == wrapped.key_id) else {
            let found: Vec<String> = self.ids().map(|id| id.to_string()).collect();
            return Err(KeyError::Missing { wanted: wrapped.key_id.clone(), found: found.join(", ") });
        };
        let mut bytes = from_hex(&wrapped.data_keys).ok_or(KeyError::Damaged)?;
        let [WRAPPED_VERSION, rest @ ..] = &mut bytes[..] else { return Err(KeyError::Damaged) };
        let (nonce, sealed) = rest.split_first_chunk_mut().ok_or(KeyError::Damaged)?;
        let opened = key.wrapper().open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed);
        match opened.map_err(|_| KeyError::Damaged)?.as_chunks() {
            (secrets @ [_, ..], []) => Ok(DataKeys(secrets.iter().copied().map(Key::new).collect())),
            _ => Err(KeyError::Damaged),
        }
    }
}

impl DataKeys {
    /// One new key.
    pub fn generate() -> io::Result<Self> {
        Self(Vec::new()).with_another()
    }

    /// These, and a newest one.
    pub fn with_another(mut self) -> io::Result<Self> {
        self.0.push(Key::new(random()?));
        Ok(self)
    }

    pub(super) fn newest(&self) -> KeyId {
        self.0[self.0.len() - 1].id
    }

    /// The two halves of an XTS key.
    pub(super) fn of_file(&self, id: KeyId, salt: &Salt) -> Result<[[u8; 32]; 2], KeyError> {
        let key = self.0.iter().rfind(|key| key.id == id).ok_or(KeyError::UnknownDataKey(id))?;
        Ok([derive(&key.secret, salt, "undb file blocks"), derive(&key.secret, salt, "undb file tweaks")])
    }
}

impl Key {
    fn new(secret: [u8; KEY_LEN]) -> Self {
        let name = derive(&secret, &[], "undb key id");
        Self { id: KeyId(std::array::from_fn(|i| name[i])), secret }
    }

    fn wrapper(&self) -> LessSafeKey {
        let key = UnboundKey::new(&AES_256_GCM, &derive(&self.secret, &[], "undb wrap"));
        LessSafeKey::new(key.expect("32 bytes are a key of AES-256"))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&to_hex(&self.0))
    }
}

fn derive(secret: &[u8; KEY_LEN], salt: &[u8], purpose: &str) -> [u8; 32] {
    let (mut derived, extracted) = ([0; 32], hkdf::Salt::new(HKDF_SHA256, salt).extract(secret));
    let purpose = [purpose.as_bytes()];
    let filled = extracted.expand(&purpose, HKDF_SHA256).and_then(|expanded| expanded.fill(&mut derived));
    filled.expect("32 bytes are one output of SHA-256");
    derived
}

/// From the operating system.
pub(super) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| io::Error::other("the system's random number generator failed"))?;
    Ok(bytes)
}

pub(super) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |c: u8| char::from(c).to_digit(16).map(|digit| digit as u8);
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
    pairs.iter().map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?)).collect()
}
