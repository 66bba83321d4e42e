//! The tokens in which the gateway and HTTP return checks.
//!
//! ```text
//! format: u8 | CRC-32C of the cluster id: u32 | length of the table's name: u16 | name | check | CRC-32C of all that: u32
//! ```
//! A token is neither secret nor trusted. Its checksum only detects damage, so a proxy checks rights on the keys that it names.

use crate::{Check, Error, Result, Table};
use bytes::{Buf, BufMut, Bytes};

const FORMAT: u8 = 1;

/// A check, and where it was read.
#[derive(Debug)]
pub struct CheckToken {
    /// The name of its table.
    pub table: String,
    cluster: u32,
    /// It is empty for a read of an empty span, which nothing can change.
    check: Bytes,
}

fn cluster_of(table: &Table) -> u32 {
    crc32c::crc32c(table.core.discovery.load().cluster_id.as_bytes())
}

impl CheckToken {
    /// Returns the token for a check of `table`.
    pub fn encode(table: &Table, check: Option<&Check>) -> Bytes {
        let check = check.map(Check::to_bytes).unwrap_or_default();
        Self { table: table.name().to_owned(), cluster: cluster_of(table), check }.to_bytes()
    }

    fn to_bytes(&self) -> Bytes {
        let mut token = vec![FORMAT];
        token.put_u32(self.cluster);
        token.put_u16(self.table.len() as u16);
        token.put_slice(self.table.as_bytes());
        token.put_slice(&self.check);
        let checksum = crc32c::crc32c(&token);
        token.put_u32(checksum);
        token.into()
    }

    /// Refuses a token that is truncated or damaged.
    pub fn decode(token: &[u8]) -> Result<Self> {
        let damaged =
            || Error::invalid("the check is truncated or damaged; send it exactly as the read returned it");
        let (mut body, checksum) = token.split_last_chunk::<4>().ok_or_else(damaged)?;
        if crc32c::crc32c(body) != u32::from_be_bytes(*checksum) {
            return Err(damaged());
        }
        if body.try_get_u8().map_err(|_| damaged())? != FORMAT {
            return Err(Error::invalid("the check has a format that this build does not know; read again"));
        }
        let cluster = body.try_get_u32().map_err(|_| damaged())?;
        let name_len = body.try_get_u16().map_err(|_| damaged())?;
        let (name, check) = body.split_at_checked(name_len.into()).ok_or_else(damaged)?;
        let table = std::str::from_utf8(name).map_err(|_| damaged())?.to_owned();
        Ok(Self { table, cluster, check: Bytes::copy_from_slice(check) })
    }

    /// Returns the check, unless it was read in another cluster than that of `table`.
    pub fn check_of(&self, table: &Table) -> Result<Option<Check>> {
        if self.cluster != cluster_of(table) {
            return Err(Error::invalid(
                "the check comes from another cluster; read and commit through proxies of one cluster",
            ));
        }
        (!self.check.is_empty()).then(|| Check::from_bytes(&self.check)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_token_is_accepted() {
        let token = CheckToken { table: "accounts".into(), cluster: 7, check: "check".into() }.to_bytes();
        let decoded = CheckToken::decode(&token).expect("intact");
        assert_eq!((&*decoded.table, decoded.cluster, &decoded.check[..]), ("accounts", 7, &b"check"[..]));
        let refusal = |token: &[u8]| CheckToken::decode(token).expect_err("refused").to_string();
        for at in 0..token.len() {
            let mut flipped = token.to_vec();
            flipped[at] ^= 1;
            assert!(refusal(&flipped).contains("damaged"), "byte {at}");
            assert!(refusal(&token[..at]).contains("truncated"), "length {at}");
        }
    }
}
