//! `undb backup job`, as the Pods of Backups and Restores run it.

use crate::backup::world::{World, key};
use undb_backup::Place;
use undb_spec::job::{KeepSpec, Order, RESTORED_BY, Report, Take, Target, Work};

const FIRST: &str = "20270101-000000-00000001";
const SECOND: &str = "20270102-000000-00000002";

#[tokio::test(flavor = "multi_thread")]
async fn an_order_given_twice_is_carried_out_once_and_a_check_refuses_a_table_in_use() {
    let world = World::single_store().await;
    let table = world.filled("t", 2, 50).await;
    let [dir, file] = ["place", "report"].map(|name| world.dir.path().join(name).display().to_string());
    let job = |id: &str, work: Work| {
        let order = Order { place: dir.clone(), id: id.into(), tables: vec!["t".into()], work };
        let order = serde_json::to_string(&order).expect("JSON");
        let code = world.dev.run(&["backup", "job", "--report", &file, "--timeout", "90", &order]).code;
        let report: Report =
            serde_json::from_slice(&std::fs::read(&file).expect("written")).expect("a report");
        (code, report)
    };
    let first = job(FIRST, Work::Take(Take::default()));
    assert_eq!((first.0, first.1.records, first.1.table_id_max), (0, 50, table.id()), "{first:?}");
    assert_eq!(job(FIRST, Work::Take(Take::default())), first);

    let given_up = world.begin(&Place::open(&dir).expect("made"), "t").await.expect("begun");
    let known = vec![FIRST.to_owned(), given_up];
    let how = Take {
        keep: Some(KeepSpec { last: 1, ..KeepSpec::default() }),
        known: known.clone(),
        ..Take::default()
    };
    let (code, second) = job(SECOND, Work::Take(how));
    assert_eq!((code, second.gone, second.prune_error), (0, known, None));
    let (code, report) = job(FIRST, Work::Check(Target::default()));
    assert!(code == 5 && report.error.as_ref().is_some_and(|error| error.ends_with(SECOND)), "{report:?}");

    let before = world.content("t").await;
    assert!(table.delete(key(1)).await.expect("deleted"));
    let (code, report) = job(SECOND, Work::Check(Target::default()));
    assert!(
        code == 6 && report.error.as_ref().is_some_and(|error| error.contains("has records")),
        "{report:?}"
    );

    let target = Target { name: Some("u".into()), mark: "uid-1".into(), ..Target::default() };
    assert_eq!(job(SECOND, Work::Check(target.clone())).0, 0);
    for _ in 0..2 {
        let (code, report) = job(SECOND, Work::Fill(target.clone()));
        assert_eq!((code, report.records), (0, 50), "{report:?}");
    }
    assert!(world.content("u").await == before);
    assert_eq!(world.object("u").await.expect("made")["metadata"]["labels"][RESTORED_BY], "uid-1");
}
