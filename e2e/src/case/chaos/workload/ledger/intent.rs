//! What the transactions do, whichever interface runs them, and the invariants that they keep.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde::Serialize;
use std::collections::BTreeMap;

pub type Name = &'static str;
/// The records that exist, with their numbers.
pub type Records = BTreeMap<Name, i64>;
/// Keys with their numbers. `None` stands for an absent record.
pub type Values = BTreeMap<Name, Option<i64>>;

/// An absent account has the balance 0, and balances may be negative.
const ACCOUNTS: [Name; 4] = ["account-0", "account-1", "account-2", "account-3"];
/// A doctor who is off duty has a record. At most one may be.
const DOCTORS: [Name; 3] = ["doctor-0", "doctor-1", "doctor-2"];
/// At most one slot may be booked.
const SLOTS: [Name; 3] = ["slot-0", "slot-1", "slot-2"];

pub fn all_keys() -> Vec<Name> {
    [&ACCOUNTS[..], &DOCTORS, &SLOTS].concat()
}

/// What one transaction has read and written.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Effects {
    pub reads: Values,
    /// `None` deletes the record.
    pub puts: Values,
    pub adds: Records,
}

impl Effects {
    pub fn reading(reads: Values) -> Self {
        Self { reads, ..Self::default() }
    }

    pub fn has_writes(&self) -> bool {
        !self.puts.is_empty() || !self.adds.is_empty()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Reads everything.
    Audit { scans: bool },
    /// Reads two balances, and overwrites them. A blind transfer only increments them, which shows a repeated commit.
    Transfer { from: Name, to: Name, amount: i64, is_blind: bool },
    /// Reads all doctors, and writes one if none is off duty. Write skew would let two go.
    Leave { doctor: Name, token: i64 },
    /// Scans the table, and inserts a slot if it finds none. A phantom would let two be booked.
    Book { slot: Name, token: i64 },
}

impl Intent {
    pub fn choose(rng: &mut StdRng) -> Self {
        // The numbers are so large that a value hardly ever repeats.
        let (number, kind) = (rng.random_range(1..1_000_000_000), rng.random_range(0..10));
        match kind {
            0..2 => Self::Audit { scans: kind == 0 },
            2..6 => {
                let accounts: Vec<Name> = ACCOUNTS.sample(rng, 2).copied().collect();
                Self::Transfer { from: accounts[0], to: accounts[1], amount: number, is_blind: kind == 2 }
            }
            6..8 => Self::Leave { doctor: DOCTORS[rng.random_range(0..DOCTORS.len())], token: number },
            _ => Self::Book { slot: SLOTS[rng.random_range(0..SLOTS.len())], token: number },
        }
    }

    pub fn scans(self) -> bool {
        matches!(self, Self::Audit { scans: true } | Self::Book { .. })
    }

    /// Returns the keys that it reads, unless it reads them with a scan.
    pub fn keys(self) -> Vec<Name> {
        match self {
            Self::Audit { .. } => all_keys(),
            Self::Transfer { is_blind: true, .. } => Vec::new(),
            Self::Transfer { from, to, .. } => vec![from, to],
            Self::Leave { .. } => DOCTORS.into(),
            Self::Book { .. } => SLOTS.into(),
        }
    }

    /// Decides what to write. `reads` includes the keys of [`Self::keys`].
    pub fn decide(self, reads: Values) -> Effects {
        let claim_or_release = |group: &[Name], key: Name, token: i64| -> Values {
            let claimed = group.iter().filter(|key| reads[*key].is_some());
            let released: Values = claimed.map(|key| (*key, None)).collect();
            if released.is_empty() { [(key, Some(token))].into() } else { released }
        };
        let (mut puts, mut adds) = (Values::new(), Records::new());
        match self {
            Self::Audit { .. } => {}
            Self::Transfer { from, to, amount, is_blind: true } => {
                adds.extend([(from, -amount), (to, amount)])
            }
            Self::Transfer { from, to, amount, .. } => {
                let changes = [(from, -amount), (to, amount)];
                puts.extend(changes.map(|(key, by)| (key, Some(reads[key].unwrap_or(0) + by))));
            }
            Self::Leave { doctor, token } => puts = claim_or_release(&DOCTORS, doctor, token),
            Self::Book { slot, token } => puts = claim_or_release(&SLOTS, slot, token),
        }
        Effects { reads, puts, adds }
    }
}

/// Checks every invariant whose keys were all read. Only a forced operation can leave `initial` with a total other than 0.
pub fn check_invariants(reads: &Values, initial: &Records) -> Result<(), String> {
    let numbers = |keys: &[Name]| -> Option<[Vec<i64>; 2]> {
        let read: Vec<Option<i64>> = keys.iter().map(|key| reads.get(key).copied()).collect::<Option<_>>()?;
        let at_first = keys.iter().filter_map(|key| initial.get(key).copied());
        Some([read.into_iter().flatten().collect(), at_first.collect()])
    };
    if let Some([total, expected]) = numbers(&ACCOUNTS).map(|both| both.map(|all| all.iter().sum::<i64>()))
        && total != expected
    {
        return Err(format!("the total is {total} instead of {expected} in {reads:?}"));
    }
    for (keys, anomaly) in
        [(&DOCTORS, "write skew has let several doctors go"), (&SLOTS, "a phantom has booked several slots")]
    {
        if numbers(keys).is_some_and(|[read, at_first]| read.len() > at_first.len().max(1)) {
            return Err(format!("{anomaly}, or the read is torn: {reads:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use undb_types::{Partitioning, encode_key};

    #[test]
    fn each_invariant_spans_shards() {
        let shard = |key: &Name| {
            u32::from(encode_key(Partitioning::Hash, key.as_bytes(), &[])[0]) * super::super::SHARDS / 256
        };
        for keys in [&ACCOUNTS[..], &DOCTORS, &SLOTS] {
            assert!(keys.iter().map(shard).collect::<BTreeSet<_>>().len() > 1, "{keys:?}");
        }
    }

    #[test]
    fn a_wrong_total_write_skew_and_a_phantom_are_found() {
        let holds = |records: &[(Name, i64)]| {
            let mut reads: Values = all_keys().into_iter().map(|key| (key, None)).collect();
            reads.extend(records.iter().map(|(key, number)| (*key, Some(*number))));
            check_invariants(&reads, &Records::new()).is_ok()
        };
        assert!(holds(&[(ACCOUNTS[0], -5), (ACCOUNTS[3], 5), (DOCTORS[1], 1), (SLOTS[2], 1)]));
        assert!(!holds(&[(ACCOUNTS[0], -5)]));
        assert!(!holds(&[(DOCTORS[0], 1), (DOCTORS[1], 1)]));
        assert!(!holds(&[(SLOTS[0], 1), (SLOTS[2], 1)]));
    }
}
