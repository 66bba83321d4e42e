//! Decides whether the inputs of an import are all of a Redis Cluster. It does no I/O.
//!
//! A server says which slots it has. An RDB file does not even say that it is from a cluster, so its keys must show it: those
//! of a standalone server are spread over all slots, whereas those of one node leave a wide range of slots empty.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

const SLOT_COUNT: u16 = 16_384;
/// Similar keys have related checksums, and can leave a narrower range empty by chance.
const GAP_MIN: u16 = 512;
/// A gap counts if keys with random slots would leave it with a lower probability.
const CHANCE_MAX: f64 = 1e-20;

/// The slots that the inputs are known to have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotCoverage {
    /// The slots of the servers that are nodes of a cluster. It is `None` without such a server.
    of_nodes: Option<BTreeSet<u16>>,
    /// The slots of the keys in files.
    of_keys: BTreeSet<u16>,
}

impl SlotCoverage {
    /// Returns the slots of the node that has answered `CLUSTER NODES`, or those of its primary.
    pub fn of_node(reply: &str) -> Result<Self, &'static str> {
        let nodes: Vec<Vec<&str>> = reply.lines().map(|line| line.split(' ').collect()).collect();
        let nodes = || nodes.iter().filter(|fields| fields.len() >= 8);
        let myself = nodes().find(|fields| fields[2].split(',').any(|flag| flag == "myself"));
        let myself = myself.ok_or("CLUSTER NODES does not list this node")?;
        let primary = nodes().find(|fields| fields[0] == myself[3]).unwrap_or(myself);
        let mut slots = BTreeSet::new();
        for range in &primary[8..] {
            if range.starts_with('[') {
                return Err("a slot of this node is being moved");
            }
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let ends =
                first.parse::<u16>().ok().zip(last.parse().ok()).filter(|(_, last)| *last < SLOT_COUNT);
            let (first, last) = ends.ok_or("CLUSTER NODES has an invalid range of slots")?;
            slots.extend(first..=last);
        }
        Ok(Self { of_nodes: Some(slots), of_keys: BTreeSet::new() })
    }

    /// Adds a key of a file.
    pub fn add_key(&mut self, key: &[u8]) {
        static CRC: crc::Crc<u16> = crc::Crc::<u16>::new(&crc::CRC_16_XMODEM);
        self.of_keys.insert(CRC.checksum(undb_redis::layout::slot(key)) % SLOT_COUNT);
    }

    pub fn merge(&mut self, other: Self) {
        if let Some(slots) = other.of_nodes {
            self.of_nodes.get_or_insert_default().extend(slots);
        }
        self.of_keys.extend(other.of_keys);
    }

    /// Describes the slots that no input has, if the inputs are only a part of a cluster.
    pub fn problem(&self) -> Option<String> {
        let owned = self.of_nodes.iter().flatten();
        let slots: BTreeSet<u16> = owned.clone().chain(&self.of_keys).copied().collect();
        let gap = widest_gap(&slots)?;
        let (range, width) = (format!("slots {} to {}", gap.start(), gap.end()), gap.end() - gap.start() + 1);
        let finding = if self.of_keys.is_empty() {
            self.of_nodes
                .as_ref()
                .map(|_| format!("the inputs are only a part of a Redis Cluster, and lack {range}"))?
        } else {
            // A node in the middle leaves both ends empty.
            let width = width.max(SLOT_COUNT - 1 - slots.last()? + slots.first()?);
            let open = f64::from(SLOT_COUNT) - owned.count() as f64;
            let keys = self.of_keys.len() as f64;
            let chance = keys * (1.0 - f64::from(width) / open).powf(keys - 1.0);
            (width >= GAP_MIN && chance < CHANCE_MAX).then(|| {
                format!(
                    "the inputs have no key in {range}, so they appear to be only a part of a Redis Cluster"
                )
            })?
        };
        Some(format!(
            "{finding}; give every primary, or one replica of each, in one command, or add --allow-incomplete"
        ))
    }
}

fn widest_gap(slots: &BTreeSet<u16>) -> Option<RangeInclusive<u16>> {
    let starts = std::iter::once(0).chain(slots.iter().map(|slot| slot + 1));
    let gaps = starts.zip(slots.iter().copied().chain([SLOT_COUNT])).filter(|(start, end)| start < end);
    gaps.max_by_key(|(start, end)| end - start).map(|(start, end)| start..=end - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(myself: &str) -> SlotCoverage {
        let nodes =
            [("a", "master -", " 0-5460"), ("b", "master -", " 5461 5462-16383"), ("c", "slave b", "")];
        let line = |(id, role, slots): (&str, &str, &str)| {
            format!(
                "{id} 127.0.0.1:1@2 {}{role} 0 0 1 connected{slots}\n",
                if id == myself { "myself," } else { "" }
            )
        };
        SlotCoverage::of_node(&nodes.map(line).concat()).expect("valid")
    }

    /// Returns a file with those of 300 keys that belong to these slots.
    fn file(slots: RangeInclusive<u16>) -> SlotCoverage {
        let mut coverage = SlotCoverage::default();
        (0..300).for_each(|number| coverage.add_key(format!("key:{number}").as_bytes()));
        coverage.of_keys.retain(|slot| slots.contains(slot));
        coverage
    }

    fn problem(inputs: impl IntoIterator<Item = SlotCoverage>) -> Option<String> {
        let mut all = SlotCoverage::default();
        inputs.into_iter().for_each(|input| all.merge(input));
        all.problem()
    }

    #[test]
    fn servers_must_have_all_slots() {
        assert!(problem([node("a")]).is_some_and(|problem| problem.contains("lack slots 5461 to 16383")));
        assert!(
            problem([node("b"), node("c")]).is_some_and(|problem| problem.contains("lack slots 0 to 5460"))
        );
        assert_eq!([problem([node("a"), node("c")]), problem([])], [None, None]);
        assert!(SlotCoverage::of_node("a :1@2 myself,master - 0 0 1 connected 0-16383 [7->-b]").is_err());
    }

    #[test]
    fn files_must_not_leave_a_wide_range_of_slots_empty() {
        let thirds = [0..=5460, 5461..=10_922, 10_923..=16_383].map(file);
        for part in [&thirds[..1], &thirds[1..2], &thirds[1..]] {
            assert!(problem(part.to_vec()).is_some());
        }
        assert!(problem([node("a"), thirds[1].clone()]).is_some());
        assert_eq!([problem([node("a"), file(5461..=16_383)]), problem(thirds)], [None, None]);
        let mut tagged = SlotCoverage::default();
        (0..1000).for_each(|number| tagged.add_key(format!("{{foo}}:{number}").as_bytes()));
        assert_eq!((tagged.problem(), tagged.of_keys), (None, [12_182].into()));
    }
}
