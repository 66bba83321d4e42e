//! The copy-on-write view behaves like a file system, and leaves the one below it unchanged.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use undb_vfs::{Fs, OpenHow, OsFs, OverlayFs, read_file};

#[test]
fn writes_truncations_and_renames_are_visible_only_in_the_view() {
    for seed in 0..50 {
        let (dir, mut random) = (tempfile::tempdir().expect("temp dir"), StdRng::seed_from_u64(seed));
        let at = |name: &str| dir.path().join(name);
        let original: Vec<u8> = (0..10_000).map(|_| random.random()).collect();
        std::fs::create_dir(at("a")).expect("created");
        std::fs::write(at("a/file"), &original).expect("written");
        std::fs::write(at("a.copy"), "kept").expect("written");
        let fs = OverlayFs::new(Arc::new(OsFs::new(dir.path())), &[dir.path().into()]).expect("a view");
        fs.rename(&at("a"), &at("b")).expect("renamed");
        let (file, mut model) = (fs.open(&at("b/file"), OpenHow::Write).expect("opened"), original.clone());
        for step in 1..20 {
            let (offset, len) = (random.random_range(1..20_000), random.random_range(1..9000));
            if random.random_bool(0.4) {
                file.set_len(offset as u64).expect("resized");
                model.resize(offset, 0);
            } else {
                file.write_all_at(&vec![step; len], offset as u64).expect("written");
                model.resize(model.len().max(offset + len), 0);
                model[offset..offset + len].fill(step);
            }
            let start = random.random_range(0..model.len());
            let mut tail = vec![0xff; model.len() - start];
            file.read_exact_at(&mut tail, start as u64).expect("read");
            assert!(tail == model[start..], "seed {seed}");
            assert!(file.read_exact_at(&mut tail, start as u64 + 1).is_err());
        }
        assert!(read_file(&fs, &at("b/file")).expect("read") == model);
        assert_eq!(fs.list(dir.path()).expect("listed"), ["a.copy", "b"]);
        fs.remove_dir_all(&at("b")).expect("removed");
        assert!(!fs.exists(&at("b/file")).expect("known"));
        assert!(std::fs::read(at("a/file")).expect("read") == original && !at("b").exists());
    }
}
