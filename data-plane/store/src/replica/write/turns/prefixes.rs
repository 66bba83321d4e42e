//! The keys that a turn covers. Pure.

use bytes::Bytes;
use undb_types::KeyPrefixes;

/// The keys that begin with some prefixes, and those whose hash keys do.
pub struct Prefixes([KeyPrefixes; 2]);

impl Prefixes {
    pub fn new(prefixes: Vec<Bytes>, of_hash_keys: KeyPrefixes) -> Self {
        Self([KeyPrefixes::new(0, prefixes), of_hash_keys])
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(KeyPrefixes::is_empty)
    }

    /// Returns true if one of the keys is covered.
    pub fn cover_any(&self, keys: &[Bytes]) -> bool {
        self.0.iter().any(|set| !set.is_empty() && keys.iter().any(|key| set.contains(key)))
    }

    /// Returns true if some key is covered by both.
    pub fn overlap(&self, other: &Self) -> bool {
        self.0.iter().any(|set| other.0.iter().any(|other| set.overlaps(other)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn words() -> impl Strategy<Value = Vec<Bytes>> {
        prop::collection::vec(prop::collection::vec(0u8..3, 1..4).prop_map(Bytes::from), 0..4)
    }

    proptest! {
        #[test]
        fn the_searches_agree_with_a_comparison_of_all_keys(a in [words(), words()], b in [words(), words()]) {
            let covers = |[plain, shifted]: &[Vec<Bytes>; 2], key: &Bytes| {
                plain.iter().any(|prefix| key.starts_with(prefix)) || shifted.iter().any(|prefix| key[2..].starts_with(prefix))
            };
            let set = |[plain, shifted]: [Vec<Bytes>; 2]| Prefixes::new(plain, KeyPrefixes::new(2, shifted));
            let keys: Vec<Bytes> = (0..243u8).map(|n| [1, 3, 9, 27, 81].map(|place| n / place % 3).to_vec().into()).collect();
            let of_a = set(a.clone());
            for key in &keys {
                prop_assert_eq!(of_a.cover_any(std::slice::from_ref(key)), covers(&a, key));
            }
            prop_assert_eq!(of_a.overlap(&set(b.clone())), keys.iter().any(|key| covers(&a, key) && covers(&b, key)));
        }
    }
}
