//! A table that takes a name gets a higher route number than the earlier tables of that name.

use crate::world::run::Run;
use undb_meta::{State, route_number};
use undb_proto::v1::{self, ErrorCode, meta_command::Op};

fn number(run: &Run) -> u64 {
    route_number(run.state.live_table("t").expect("a live table"))
}

fn delete(run: &mut Run, now: bool) {
    let table_id = run.state.live_table("t").expect("a live table").table_id;
    run.apply(Op::DeleteTable(v1::DeleteTable { table_id, now, version_floor: 1, ..Default::default() }));
    if now {
        run.apply(Op::PurgeTable(v1::PurgeTable { table_id }));
    }
}

fn undelete(run: &mut Run) -> Result<u64, ErrorCode> {
    let deleted = run.state.deleted_table("t").expect("a retained table");
    run.state.check_route_can_return(deleted).map_err(|refusal| refusal.code)?;
    run.apply(Op::UndeleteTable(v1::UndeleteTable { name: "t".into() }));
    Ok(number(run))
}

#[test]
fn an_older_table_returns_only_with_a_higher_route_number() {
    let mut run = Run::new(1);
    let mut image = run.state.image();
    image.cluster = image.cluster.map(|cluster| v1::ClusterRecord { level: 5, level_coming: 5, ..cluster });
    run.state = State::from_image(image).expect("a valid image");
    run.create_table("t", 1);
    let first = number(&run);
    delete(&mut run, false);
    assert_eq!(undelete(&mut run), Ok(first), "members of level 5 must reach the same state");

    delete(&mut run, false);
    run.create_table("t", 1);
    let second = number(&run);
    delete(&mut run, true);
    assert_eq!(undelete(&mut run), Err(ErrorCode::NotSupported));

    run.apply(Op::RaiseLevel(v1::RaiseLevel { level: 6, stores: Vec::new(), kept: true }));
    let returned = undelete(&mut run).expect("allowed");
    delete(&mut run, false);
    run.create_table("t", 1);
    assert!(first < second && second < returned && returned < number(&run));
}
