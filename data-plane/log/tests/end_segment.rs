//! Ending a segment before it is full.

use crate::support::*;
use undb_vfs::SimFs;

#[test]
fn a_segment_ends_on_request_and_a_crash_at_any_operation_loses_nothing() {
    for n in 0.. {
        let dir = tempfile::tempdir().expect("a directory");
        let (fs, written) = (SimFs::new(dir.path()), entries(group(1), 1, 1..4, 100));
        let log = open(&fs, dir.path()).expect("opens");
        wait(|done| log.append(group(1), written.clone(), done)).expect("appends");
        fs.crash_at(fs.ops() + n);
        // The second call finds an empty segment, and leaves it alone.
        let ended = log.end_segment().and_then(|()| log.end_segment());
        let crashed = fs.crashed();
        if !crashed {
            ended.expect("ends");
            let sealed: Vec<bool> = log.segments().iter().map(|segment| segment.sealed).collect();
            assert_eq!(sealed, [true, false]);
        }
        fs.crash(n);
        drop(log);
        let log = open(&SimFs::new(dir.path()), dir.path()).expect("opens after a crash");
        assert_eq!(read_all(&log, group(1)), written, "operation {n}");
        if !crashed {
            assert!(n > 3, "only {n} operations");
            return;
        }
    }
}
