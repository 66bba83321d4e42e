//! A table whose stores were down during a rebuild is adopted, and the replicas that lost an overlap can be deleted.

use super::{layout, lone};
use prost::Message;
use undb_meta::State;
use undb_meta::plan::{Now, Observations, Settings, View};
use undb_meta::rebuild::{FoundTable, Sources, found_tables, rebuild, refuse_deletion};
use undb_proto::v1::{self, meta_command::Op};

/// Rebuilds metadata from these stores, and leaves the frozen mode.
fn rebuilt(mut stocks: Vec<v1::Stock>) -> State {
    stocks.iter_mut().for_each(|stock| stock.level_kept = undb_types::LEVEL);
    let state =
        rebuild(&Sources { cluster_id: "c".into(), stocks, ..Default::default() }).expect("rebuilt").state;
    let mut state = State::from_image(v1::MetaImage { interception: None, ..state.image() }).expect("valid");
    state.begin_anew(0, 0);
    state
}

fn emptied(stock: &v1::Stock) -> v1::Stock {
    v1::Stock { replicas: Vec::new(), ..stock.clone() }
}

fn only_table(state: &State, stocks: &[v1::Stock]) -> FoundTable {
    let [found] = <[FoundTable; 1]>::try_from(found_tables(state, stocks.to_vec())).expect("one table");
    found
}

fn adopt(state: &mut State, found: FoundTable) -> Result<(), String> {
    let op = Some(Op::AdoptTable(v1::AdoptTable { table: Some(found.table), shards: found.shards }));
    let command = v1::MetaCommand { control_lease: state.control_lease().epoch, op, ..Default::default() };
    state.apply(command).map_err(|reject| reject.to_string())?;
    assert_eq!(state.check(), [""; 0]);
    Ok(())
}

#[test]
fn a_complete_table_is_adopted_automatically_and_only_once() {
    let stocks = [lone(1, 201, ["", "m"], 2), lone(2, 202, ["m", ""], 2)];
    let mut state = rebuilt(stocks.iter().map(emptied).collect());
    let found = only_table(&state, &stocks);
    assert_eq!((found.table.name.as_str(), &found.obstacle), ("t", &None));
    adopt(&mut state, found.clone()).expect("adopted");
    let revision = state.revision();
    adopt(&mut state, found).expect("a repeated command succeeds");
    assert_eq!(
        (layout(&state), state.revision()),
        (vec!["-m:201".to_owned(), "m-:202".to_owned()], revision)
    );
    assert!(found_tables(&state, stocks.to_vec()).is_empty());
}

#[test]
fn a_doubtful_table_waits_for_an_administrator() {
    let stocks = [lone(1, 201, ["", "m"], 2), lone(2, 202, ["m", ""], 2)];
    let mut state = rebuilt(stocks.iter().map(emptied).collect());
    let mut of_first_release = stocks.clone();
    of_first_release.iter_mut().for_each(|stock| stock.replicas[0].hash_tags = None);
    let found = only_table(&state, &of_first_release);
    assert!(found.lacks_key_layout && found.obstacle.is_some());

    let found = only_table(&state, &stocks[..1]);
    assert_eq!(found.obstacle.as_deref(), Some("some of its stores are still missing"));
    adopt(&mut state, found).expect("adopted");
    assert_eq!(layout(&state), ["-m:201", "m-:?"]);

    let mut namesake = lone(2, 203, ["", ""], 1);
    namesake.replicas[0]
        .report
        .as_mut()
        .and_then(|report| report.shard.as_mut())
        .expect("a shard")
        .table_id = 99;
    let found = only_table(&state, &[namesake]);
    assert_eq!(found.obstacle.as_deref(), Some("another table uses its name `t`"));
    let mut under_taken_name = found.clone();
    under_taken_name.table.name = "t".into();
    adopt(&mut state, under_taken_name).expect_err("the name is taken");
    adopt(&mut state, found).expect("adopted");
    assert_eq!(state.live_table("t-99").map(|table| table.table_id), Some(99));
}

#[test]
fn an_overlapping_replica_can_be_deleted_only_if_newer_shards_serve_all_its_keys() {
    let stocks = [lone(1, 201, ["", "m"], 5), lone(2, 202, ["f", "k"], 3), lone(3, 203, ["k", "t"], 3)];
    let (state, settings) = (rebuilt(stocks.to_vec()), Settings::default());
    let report = |at: usize| stocks[at].replicas[0].report.clone().expect("a report");
    let is_refused = |seen: &Observations, at: usize| {
        let view = View::new(&state, seen, &settings, Now { monotonic_ms: 1, wall_ms: 1 });
        refuse_deletion(&view, &report(at)).is_some()
    };
    let mut seen = Observations::new(0);
    assert!(is_refused(&seen, 1), "the newer shard has no leader");
    seen.note_report(
        1,
        1,
        settings.disconnected_ms,
        vec![v1::ReplicaReport { is_leader: true, ..report(0) }],
    );
    assert_eq!([0, 1, 2].map(|at| is_refused(&seen, at)), [true, false, true]);
}

#[test]
fn the_command_that_adopts_a_table_is_the_golden_one() {
    let table = Some(v1::TableRecord { table_id: 7, ..Default::default() });
    let op = Some(Op::AdoptTable(v1::AdoptTable { table, shards: vec![v1::ShardRecord::default()] }));
    let bytes = v1::MetaCommand { op, ..Default::default() }.encode_to_vec();
    assert_eq!(bytes, [0xda, 0x03, 0x06, 0x0a, 0x02, 0x08, 0x07, 0x12, 0x00]);
}
