//! The load of a table by key range, folded from the reports of its shards.

use undb_meta::plan::View;
use undb_proto::v1;

const RANGES_MAX: usize = 128;
/// A key can have 64 KiB. A prefix of each boundary is enough to show where a range is.
const BOUNDARY_BYTES_MAX: usize = 256;

/// Returns at most `RANGES_MAX` adjacent ranges. All but the last have the same number of shards.
pub(super) fn by_range(view: &View<'_>, table_id: u64) -> Vec<v1::RangeLoad> {
    let shards: Vec<&v1::Shard> =
        view.table_shards(table_id).iter().filter_map(|r| r.shard.as_ref()).collect();
    shards.chunks(shards.len().div_ceil(RANGES_MAX).max(1)).map(|shards| fold(view, shards)).collect()
}

fn fold(view: &View<'_>, shards: &[&v1::Shard]) -> v1::RangeLoad {
    let range = |shard: Option<&&v1::Shard>| shard.and_then(|shard| shard.range.clone()).unwrap_or_default();
    let (mut start, mut end) = (range(shards.first()).start, range(shards.last()).end);
    start.truncate(BOUNDARY_BYTES_MAX);
    end.truncate(BOUNDARY_BYTES_MAX);
    let mut folded = v1::RangeLoad {
        range: Some(v1::KeyRange { start, end }),
        first_shard_id: shards.first().map_or(0, |shard| shard.shard_id),
        ..Default::default()
    };
    for shard in shards {
        folded.shards += 1;
        folded.shards_reported += u32::from(view.leader(shard.shard_id).is_some());
        for load in view.reports_of(shard.shard_id).filter_map(|(_, report)| report.load.as_ref()) {
            folded.reads_per_s = folded.reads_per_s.saturating_add(load.reads_per_s);
            folded.writes_per_s = folded.writes_per_s.saturating_add(load.writes_per_s);
            folded.bytes_per_s = folded.bytes_per_s.saturating_add(load.bytes_per_s);
        }
    }
    folded
}
