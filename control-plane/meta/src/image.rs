//! The state as one message, or in parts: the image file of a member, its snapshots, and what watchers get first.
//!
//! Format version 1 is `v1::MetaImage` in protobuf; fields are added, never reused. A member writes
//! a higher number only when an older build would misread the image.
//!
//! A build drops records that it does not know from an image, and refuses commands that it does not know. So
//! all members are updated before the first command of a new kind is used; the leader sees to that.

use crate::{ImageError, State};
use prost::Message;
use undb_proto::v1;

/// The highest format version that this build writes and reads. From 2 on, a version equals the first cluster level that writes it.
pub const FORMAT_VERSION: u32 = 6;

/// A part ends with the record that takes it beyond this.
const PART_BYTES: usize = 256 << 10;

/// An image, made part by part from a copy of the state. The last part has all that is not a table, a shard or a tombstone,
/// and it alone has a format version. Encoded one behind the other they are the image, since protobuf merges.
pub struct ImageParts(Option<(State, [u64; 3])>);

impl Iterator for ImageParts {
    type Item = v1::MetaImage;

    fn next(&mut self) -> Option<v1::MetaImage> {
        let (state, next) = self.0.as_mut()?;
        let mut room = PART_BYTES;
        let part = v1::MetaImage {
            tables: fill(state.tables.iter_from(next[0]), &mut next[0], &mut room),
            shards: fill(state.shards.iter_from(next[1]), &mut next[1], &mut room),
            purged_shards: fill(
                state.purged_shards.iter_from(next[2]).map(|id| (id, id)),
                &mut next[2],
                &mut room,
            ),
            ..Default::default()
        };
        if room < PART_BYTES {
            return Some(part);
        }
        let (state, _) = self.0.take()?;
        let (tables, shards, purged_shards) = Default::default();
        Some(State { tables, shards, purged_shards, ..state }.image())
    }
}

fn fill<'a, R: Message + Clone + 'a>(
    records: impl Iterator<Item = (&'a u64, &'a R)>,
    next_id: &mut u64,
    room: &mut usize,
) -> Vec<R> {
    let mut taken = Vec::new();
    for (id, record) in records {
        if *room == 0 {
            break;
        }
        (*next_id, *room) = (id + 1, room.saturating_sub(record.encoded_len() + 1));
        taken.push(record.clone());
    }
    taken
}

/// Puts what came `before` into a part.
pub fn join_parts(mut before: v1::MetaImage, mut part: v1::MetaImage) -> v1::MetaImage {
    before.tables.append(&mut part.tables);
    before.shards.append(&mut part.shards);
    before.purged_shards.append(&mut part.purged_shards);
    v1::MetaImage {
        tables: before.tables,
        shards: before.shards,
        purged_shards: before.purged_shards,
        ..part
    }
}

impl State {
    /// The whole state, in parts of bounded size.
    pub fn image_parts(&self) -> ImageParts {
        ImageParts(Some((self.clone(), [0; 3])))
    }

    /// The one of this state's image. Once the level rises older builds must refuse it: they would drop what they do not
    /// know.
    pub fn format_version(&self) -> u32 {
        match self.cluster.level_coming {
            4 | 5 => 3,
            level => level.clamp(1, FORMAT_VERSION),
        }
    }

    /// The whole state.
    pub fn image(&self) -> v1::MetaImage {
        v1::MetaImage {
            format_version: self.format_version(),
            revision: self.revision,
            cluster: Some(self.cluster.clone()),
            stores: self.stores.values().cloned().collect(),
            store_clusters: self.store_clusters.values().cloned().collect(),
            router_groups: (self.router_groups.revision > 0).then(|| (*self.router_groups).clone()),
            tables: self.tables.values().cloned().collect(),
            shards: self.shards.values().cloned().collect(),
            control_lease: Some(self.control_lease.clone()),
            workers: (self.workers.epoch > 0).then(|| self.workers.clone()),
            interception: (self.interception != Default::default()).then(|| self.interception.clone()),
            rights: self.rights.image(),
            now_ms: self.now_ms,
            purged_shards: self.purged_shards.iter().copied().collect(),
            disruption_leases: self.disruption_leases.values().cloned().collect(),
            replica_moves: self.replica_moves.values().copied().collect(),
            plans: self.plans.values().cloned().collect(),
            log_marks: self.log_marks.values().copied().collect(),
        }
    }

    pub fn from_image(image: v1::MetaImage) -> Result<Self, ImageError> {
        match image.format_version {
            // Protobuf reads empty bytes as a message of defaults, which would be an empty cluster.
            0 => return Err(ImageError::Corrupt("it has no format version".into())),
            1..=FORMAT_VERSION => {}
            found => return Err(ImageError::Newer { found, supported: FORMAT_VERSION }),
        }
        if let Some(lost) = image.shards.iter().find(|s| s.shard.is_none()) {
            return Err(ImageError::Corrupt(format!(
                "a shard record of revision {} is empty",
                lost.revision
            )));
        }
        let shard_id = |s: &v1::ShardRecord| s.shard.as_ref().map_or(0, |s| s.shard_id);
        Ok(Self {
            revision: image.revision,
            now_ms: image.now_ms,
            cluster: image.cluster.unwrap_or_default(),
            stores: image.stores.into_iter().map(|s| (s.store_id, s)).collect(),
            store_clusters: image.store_clusters.into_iter().map(|s| (s.name.clone(), s)).collect(),
            router_groups: image.router_groups.unwrap_or_default().into(),
            tables: image.tables.into_iter().map(|t| (t.table_id, t)).collect(),
            shards: image.shards.into_iter().map(|s| (shard_id(&s), s)).collect(),
            control_lease: image.control_lease.unwrap_or_default(),
            workers: image.workers.unwrap_or_default(),
            interception: image.interception.unwrap_or_default(),
            rights: crate::rights::Rights::from_image(image.rights),
            purged_shards: image.purged_shards.into_iter().collect(),
            disruption_leases: image.disruption_leases.into_iter().map(|l| (l.lease_id, l)).collect(),
            replica_moves: image.replica_moves.into_iter().map(|m| (m.shard_id, m)).collect(),
            log_marks: image.log_marks.into_iter().map(|mark| (mark.store_id, mark)).collect(),
            plans: image.plans.into_iter().map(|plan| (plan.number, plan)).collect(),
        })
    }

    /// The image as bytes.
    pub fn encode(&self) -> Vec<u8> {
        self.image().encode_to_vec()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, ImageError> {
        let image = v1::MetaImage::decode(bytes).map_err(|e| ImageError::Corrupt(e.to_string()))?;
        Self::from_image(image)
    }
}
