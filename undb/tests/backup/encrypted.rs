//! Backups with a key file: rotated, forgotten, lost, and with damage to each file.

use crate::backup::listed;
use crate::backup::world::{World, copy_of, files, memory, put, verify};
use crate::harness::undb;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use undb_backup::cipher::DataKey;
use undb_backup::format::{Body, Head};
use undb_backup::{Error, Place, Policy};
use undb_keys::KeyFile;
use undb_vfs::MasterKeys;

fn new_key() -> String {
    MasterKeys::generate().expect("a key")
}

/// The same place for somebody whose key file has these lines.
fn with(place: &Place, keys: &[&String]) -> Place {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, keys.iter().map(|key| key.as_str()).collect::<String>()).expect("written");
    place.clone().with_keys(Some(KeyFile::read(file.path()).expect("keys")))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_key_writes_no_chunk_again_and_the_old_one_goes_with_its_backups() {
    let (world, (store, plain)) = (World::shared().await, memory());
    let table = world.filled("backup-rotated", 2, 200).await;
    let (old, new) = (new_key(), new_key());
    let (of_old, of_both, of_new) =
        (with(&plain, &[&old]), with(&plain, &[&new, &old]), with(&plain, &[&new]));

    let open = world.back_up(&plain, "backup-rotated").await.expect("taken");
    let in_the_clear = files(&store).await;
    let first = world.back_up(&of_old, "backup-rotated").await.expect("taken");
    assert!(first.size().written_bytes > 20_000, "it has shared plain chunks: {:?}", first.size());
    for path in files(&store).await.iter().filter(|path| !in_the_clear.contains(path)) {
        let file = store.get(path).await.expect("there").bytes().await.expect("read");
        assert!(!file.windows(8).skip(1).any(|bytes| bytes == b"UNDBBACK") && file[8] == 2, "{path}");
        let is_as_plain = in_the_clear.iter().any(|other| other.filename() == path.filename());
        assert!(!is_as_plain || matches!(path.filename(), Some("head" | "done")), "{path} is its checksum");
    }
    verify(&of_old, &open.id).await.expect("a key does not hide plain backups");
    assert!(
        matches!(world.begin(&plain, "backup-rotated").await, Err(Error::Locked { .. })),
        "the key was forgotten"
    );

    put(&table, 7..8, 1, 100).await;
    let second = world.back_up(&of_both, "backup-rotated").await.expect("taken");
    assert!(second.size().written_bytes < first.size().written_bytes / 2, "{:?}", second.size());
    assert!(!format!("{second:?} {of_both:?}").contains("secret"));
    assert!(matches!(verify(&of_old, &second.id).await, Err(Error::Locked { .. })));
    assert!(matches!(verify(&of_new, &first.id).await, Err(Error::Locked { .. })));
    let (before, refused) = (files(&store).await, undb_backup::prune(&of_new, &Policy::default()).await);
    assert!(matches!(refused, Err(Error::Locked { .. })) && files(&store).await == before, "{refused:?}");
    let freed = undb_backup::prune(&of_both, &Policy::default()).await.expect("pruned");
    assert_eq!(freed.backups, [open.id, first.id]);
    assert!(
        world.restored(&of_new, &second.id, "backup-rotated-again").await
            == world.content("backup-rotated").await
    );

    // All keys are lost: backups go on with another, and what is locked can be given up.
    let of_other = with(&plain, &[&new_key()]);
    let third = world.back_up(&of_other, "backup-rotated").await.expect("taken");
    undb_backup::delete(&of_other, &[second.id]).await.expect("deleted");
    assert!(files(&store).await.iter().all(|path| path.as_ref().starts_with(&third.id)));
    verify(&of_other, &third.id).await.expect("good");
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_never_taken_for_a_wrong_key_and_a_plain_head_gets_no_records() {
    let (world, (before, plain), key) = (World::shared().await, memory(), new_key());
    world.filled("backup-damaged", 1, 40).await;
    let id = world.back_up(&with(&plain, &[&key]), "backup-damaged").await.expect("taken").id;
    let mut needed = files(&before).await;
    needed.retain(|path| !path.as_ref().contains("/parts/"));
    let read = async |at: usize| {
        before.get(&needed[at % needed.len()]).await.expect("there").bytes().await.expect("read").to_vec()
    };
    for (at, path) in needed.iter().enumerate() {
        let good = read(at).await;
        // In the magic, the key's id, the salt, the header's checksum, the body and the tag.
        let flips = [0, 12, 30, 60, 70, good.len() - 1].map(|byte| {
            let mut file = good.clone();
            file[byte] ^= 1;
            file
        });
        let cuts = [0, 20, 68, good.len() - 1].map(|len| good[..len].to_vec());
        for bad in flips.into_iter().chain(cuts).chain([read(at + 1).await]) {
            let (store, place) = copy_of(&before);
            store.put(path, bad.into()).await.expect("written");
            let found = verify(&with(&place, &[&key]), &id).await;
            assert!(
                matches!(&found, Err(Error::Damaged(what)) if what.contains(path.as_ref())),
                "{path}: {found:?}"
            );
        }
    }

    // Whoever can write to the place puts a head where a backup will go on: without a key, or with their own.
    let id = "20270101-000000-00000001";
    for theirs in [None, Some(DataKey::generate())] {
        let (store, place) = memory();
        let head =
            Head { id: id.into(), cluster_id: world.client.cluster_id(), key: theirs, ..Head::default() };
        let file = Body::of(&head).seal().expect("small");
        store.put(&Path::from(format!("{id}/head")), file.into()).await.expect("written");
        assert!(world.finish(&with(&place, &[&key]), id).await.is_err() && files(&store).await.len() == 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_takes_the_key_file_and_says_which_key_it_lacks() {
    let world = World::shared().await;
    world.filled("backup-locked", 1, 10).await;
    let [place, keys, other] =
        ["place", "keys", "other"].map(|name| world.dir.path().join(name).display().to_string());
    let new_key =
        |file: &str| undb(&["key", "new", file]).text().split(' ').nth(1).expect("its id").to_owned();
    let (key, flag) = (new_key(&keys), format!("--encryption-key-file={keys}"));
    new_key(&other);
    world.dev.good(&["backup", "create", &place, "--table", "backup-locked", &flag]);
    let backup = listed(&place).remove(0);
    assert!(backup["state"] == "locked" && backup["key"] == key.as_str(), "{backup}");
    let (id, shown) =
        (backup["id"].as_str().expect("an id"), undb(&["backup", "list", &place, &flag]).text());
    assert!(shown.contains("whole") && shown.contains(&key), "{shown}");

    let restore = ["restore", &place, id, "--as", "backup-unlocked", "--endpoint", &world.dev.api];
    let commands: [&[&str]; 3] =
        [&restore, &["backup", "verify", &place], &["backup", "prune", &place, "--keep-last", "1"]];
    for args in commands {
        let wrong = undb(&[args, &["--encryption-key-file", &other]].concat());
        for (ran, words) in [(undb(args), "--encryption-key-file"), (wrong, "lacks that key")] {
            let says = ran.stderr.contains(&key) && ran.stderr.contains(words);
            assert!(ran.code == 6 && says, "{args:?}: {} {}", ran.code, ran.stderr);
        }
        let ran = undb(&[args, &[flag.as_str()]].concat());
        assert_eq!(ran.code, 0, "{args:?}: {}", ran.stderr);
    }
    assert!(world.content("backup-unlocked").await == world.content("backup-locked").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_with_a_key_takes_no_plain_backup() {
    let world = World::shared().await;
    world.filled("backup-plain", 1, 10).await;
    let [place, keys] = ["place", "keys"].map(|name| world.dir.path().join(name).display().to_string());
    std::fs::write(&keys, new_key()).expect("written");
    world.dev.good(&["backup", "create", &place, "--table", "backup-plain"]);
    let backup = listed(&place).remove(0);
    let id = backup["id"].as_str().expect("an id");
    let restore = ["restore", &place, id, "--as", "backup-never", "--endpoint", &world.dev.api];
    let ran = undb(&[&restore[..], &["--encryption-key-file", &keys]].concat());
    assert!(ran.code != 0 && ran.stderr.contains("is not encrypted"), "{} {}", ran.code, ran.stderr);
    assert!(world.client.table("backup-never").await.is_err(), "a table was made");
}

/// Written by the first build that encrypted: an increment, whose base had another key and was deleted since. It must never change.
#[tokio::test]
async fn a_backup_of_format_version_2_is_read_for_ever() {
    let place = Place::open(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/backup/golden-v2")).expect("there");
    let done = verify(&with(&place, &[&"2A".repeat(32)]), "20261226-211611-185f1e5d").await.expect("good");
    assert_eq!((done.size().records, done.size().bytes), (2, 1018));
}
