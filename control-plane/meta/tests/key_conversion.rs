//! When the scans of a table that is being converted must wait.

use undb_meta::conversion::expects_tagged_keys;
use undb_meta::{State, plan::first_shards};
use undb_proto::v1::conversion_step::Step;
use undb_proto::v1::{self, meta_command::Op};

#[test]
fn scans_wait_until_a_search_behind_the_fence_has_found_no_tagged_key() {
    let table = v1::TableRecord { table_id: 1, name: "t".into(), hash_tags: true, ..Default::default() };
    let mut state = State::from_image(v1::MetaImage {
        format_version: undb_types::LEVEL,
        cluster: Some(v1::ClusterRecord {
            cluster_id: "c".into(),
            next_id: 3,
            level: undb_types::LEVEL,
            ..Default::default()
        }),
        tables: vec![table],
        shards: first_shards(1, 2, &[]),
        ..Default::default()
    })
    .expect("a valid image");
    let mut take = |step| {
        let op = Op::StepConversion(v1::ConversionStep { table_id: 1, step: Some(step) });
        state.apply(v1::MetaCommand { op: Some(op), ..Default::default() }).expect("a valid step");
        state.table(1).expect("the table").clone()
    };
    let searched = |key_conversion, link_term, has_found| {
        Step::Searched(v1::KeySearch { key_conversion, link_term, has_found })
    };

    take(searched(0, 0, false));
    let begun = take(Step::Begin(v1::Empty {}));
    assert!(expects_tagged_keys(&begun), "a key can have been written between that search and the fence");
    let number = begun.format.expect("a format").key_conversion;
    for (step, waits) in [
        (searched(number + 1, 0, false), true),
        (searched(number, 7, false), true),
        (searched(number, 0, true), true),
        (searched(number, 0, false), false),
    ] {
        assert_eq!(expects_tagged_keys(&take(step.clone())), waits, "{step:?}");
    }
}
