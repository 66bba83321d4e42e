//! The tokens of users: `undb.USER.` and 256 random bits. So much cannot be guessed, and a fast hash is enough.

use bytes::Bytes;
use ring::digest::{SHA256, digest};

const BEGINNING: &str = "undb.";
const ID_BYTES: usize = 6;

/// `random` comes from a generator that is fit for secrets, as `rand::random` is.
pub fn new_token(user: &str, random: [u8; 32]) -> String {
    format!("{BEGINNING}{user}.{}", hex(&random))
}

/// Whose token it says that it is.
pub fn user_of_token(token: &str) -> Option<&str> {
    let (user, random) = token.strip_prefix(BEGINNING)?.split_once('.')?;
    (random.len() == 64).then_some(user)
}

/// True for what looks like a JSON Web Token.
pub fn is_service_account_token(token: &str) -> bool {
    token.starts_with("eyJ") && token.split('.').count() == 3
}

/// True for a token that only access may see: its holder logs in, and shows tickets.
pub fn is_user_secret(token: &str) -> bool {
    user_of_token(token).is_some() || is_service_account_token(token)
}

/// What metadata keeps of a token.
pub fn token_hash(token: &str) -> Bytes {
    Bytes::copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref())
}

/// What people call the token with this hash.
pub fn token_id(hash: &[u8]) -> String {
    hex(hash.get(..ID_BYTES).unwrap_or(hash))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_names_its_user_and_one_of_the_cluster_names_none() {
        assert_eq!(user_of_token(&new_token("ann", [7; 32])), Some("ann"));
        assert!(is_user_secret("eyJh.e30.c2ln"));
        assert!(!is_user_secret("undb.my.token") && !is_user_secret("eyJ-by-chance"));
        assert_eq!(token_id(&token_hash("abc")), "ba7816bf8f01");
    }
}
