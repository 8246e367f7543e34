//! Open, append, close, snapshot, rotate, race: the store as its caller uses it.

use super::*;
use std::os::unix::fs::PermissionsExt;

#[test]
fn appended_records_survive_reopening() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    let cluster = init(&dir).unwrap();
    assert_eq!(std::fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
    let mut expected = 0;
    for epoch in 1..=5 {
        let (mut store, recovered) = open_small(&dir);
        assert_eq!((store.cluster(), store.epoch(), recovered.epoch), (cluster, epoch, epoch));
        assert_eq!((recovered.tail, &recovered.warnings), (StoreTail::Clean, &Vec::new()));
        assert_eq!(recovered.records.iter().last().map_or(0, |r| r.seq), expected);
        assert_eq!(store.progress().durable_seq, expected + 1, "the epoch is durable before anything else");
        expected = append(&mut store, 100, 7);
        store.close().unwrap();
        let found = scan_dir(&dir);
        assert_eq!(found.error, None);
        assert_eq!(assert_scan_consistent(&found, "closed"), expected);
        let epochs: Vec<_> =
            found.records.iter().filter(|r| r.kind == EPOCH_RECORD_TYPE).map(|r| r.epoch).collect();
        assert_eq!(epochs, (1..=epoch).collect::<Vec<_>>());
    }
    assert!(scan_dir(&dir).segments.len() > 10, "segments are rotated");
}

#[test]
fn a_snapshot_finds_its_record_in_a_segment_that_is_shortened_meanwhile() {
    let tmp = tempdir_in_memory();
    let path = tmp.path().join("state");
    let cluster = init(&path).unwrap();
    let (mut store, _) = open_small(&path);
    let seq = append(&mut store, 3, 1);
    let dir = OpenDir::open(&path).unwrap();
    let expected = read::record_crc(&dir, cluster, seq).unwrap();
    let header = read::read_segment_header(&dir, cluster, 1).unwrap().unwrap();
    let segment = dir.open_file(crate::layout::segment_name(1)).unwrap();

    append(&mut store, 60, 10);
    assert!(std::fs::metadata(segment.path()).unwrap().len() < segment.len_bytes());
    assert_eq!(read::record_crc_in_segment(&segment, header.frame_params(cluster), seq), Ok(expected));
}

#[test]
fn snapshot_removes_all_but_one_older_generation() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let (mut store, _) = open_small(&dir);
    for round in 2..8 {
        append(&mut store, 60, 10);
        let done = snapshot_now(&mut store).unwrap();
        assert_eq!(done.number, round);
        let found = scan_dir(&dir);
        assert_eq!(found.error, None);
        assert_eq!(found.snapshots, [round - 1, round]);
        assert!(found.segments.len() < 12, "{:?}", found.segments);
        assert_eq!(assert_scan_consistent(&found, "snapshot"), done.seq);
        assert!(store.progress().tail_bytes < 200, "{}", store.progress().tail_bytes);
    }
    let last = append(&mut store, 30, 3);
    store.close().unwrap();
    // The newest snapshot is damaged: the one before, with its longer tail, gives the same state.
    let newest = dir.join("snapshot.000007");
    let mut bytes = std::fs::read(&newest).unwrap();
    bytes[200] ^= 4;
    overwrite_file(&newest, &bytes);
    let (store, recovered) = open_small(&dir);
    assert!(recovered.warnings[0].contains("snapshot.000007 is damaged"), "{:?}", recovered.warnings);
    assert_eq!(recovered.records.iter().last().unwrap().seq, last);
    assert!(recovered.state_seq > 0 && recovered.state == state_after(recovered.state_seq));
    drop(store);
    assert_eq!(repair_state_dir(&dir).unwrap().len(), 1);
    assert!(dir.join("bad.snapshot.000007").exists());
    assert_eq!(repair_state_dir(&dir).unwrap(), [""; 0]);
    assert!(check_state_dir(&dir).unwrap().damage.is_none());
}

#[test]
fn multi_chunk_snapshot_round_trips() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    for len in [1, SNAPSHOT_CHUNK_BYTES - 1, SNAPSHOT_CHUNK_BYTES, 3 * SNAPSHOT_CHUNK_BYTES + 5] {
        let (mut store, _) = JournalStore::open(&dir).unwrap();
        let big: Vec<u8> = (0..len).map(|i| (i % 253) as u8).collect();
        let seq = store.progress().durable_seq;
        store.snapshot(big.clone(), seq).unwrap();
        assert_eq!(store.snapshot(Vec::new(), seq), Err(SnapshotError::Busy));
        store.close().unwrap();
        let (_store, recovered) = JournalStore::open(&dir).unwrap();
        assert_eq!((recovered.state_seq, recovered.state == big), (seq, true));
        assert_eq!(recovered.records.iter().count(), 0);
    }
}

#[test]
fn only_one_opener_gets_the_lock() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let (store, _) = open_small(&dir);
    let error = JournalStore::open(&dir).unwrap_err();
    let text = error.to_string();
    assert!(
        text.ends_with(&format!("is in use by process {}: one dcsched at a time", std::process::id())),
        "{text}"
    );
    assert!(check_state_dir(&dir).unwrap().held_by.is_some());
    assert!(matches!(repair_state_dir(&dir), Err(StoreError::Locked { .. })));
    drop(store);
    assert_eq!(check_state_dir(&dir).unwrap().held_by, None);
    for round in 0..20 {
        let gate = std::sync::Barrier::new(4);
        let won: usize = std::thread::scope(|scope| {
            let opener = || {
                gate.wait();
                let opened = JournalStore::open_on(
                    std::sync::Arc::new(dc_sys::files::RealDisk),
                    &dir,
                    small_options(),
                );
                gate.wait();
                match opened {
                    Ok(_) => 1,
                    Err(StoreError::Locked { .. }) => 0,
                    Err(error) => panic!("round {round}: {error}"),
                }
            };
            let threads: Vec<_> = (0..4).map(|_| scope.spawn(opener)).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).sum()
        });
        assert_eq!(won, 1, "round {round}");
    }
    assert_eq!(open_small(&dir).1.epoch, 22);
}

#[test]
fn invalid_state_directories_get_distinct_errors() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    assert!(matches!(JournalStore::open(&dir), Err(StoreError::NotInitialized { .. })));
    std::fs::DirBuilder::new().mode(0o700).create(&dir).unwrap();
    assert!(matches!(JournalStore::open(&dir), Err(StoreError::NotInitialized { .. })));
    std::fs::write(dir.join("x"), "").unwrap();
    assert!(matches!(init(&dir), Err(StoreError::NotEmpty { .. })));
    std::fs::remove_file(dir.join("x")).unwrap();
    init(&dir).unwrap();
    assert!(matches!(init(&dir), Err(StoreError::AlreadyInitialized { .. })));
    std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o750)).unwrap();
    assert_eq!(JournalStore::open(&dir).unwrap_err(), StoreError::Mode { dir: dir.clone(), mode: 0o750 });
    std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o700)).unwrap();
    // Another cluster's segment; a newer version.
    let (store, _) = open_small(&dir);
    store.close().unwrap();
    let other = tmp.path().join("other");
    init(&other).unwrap();
    open_small(&other).0.close().unwrap();
    let segment = std::fs::read(dir.join("journal.000001")).unwrap();
    overwrite_file(&dir.join("journal.000001"), &std::fs::read(other.join("journal.000001")).unwrap());
    assert!(matches!(JournalStore::open(&dir), Err(StoreError::Foreign { .. })));
    let mut newer = segment.clone();
    newer[8] = 9;
    overwrite_file(&dir.join("journal.000001"), &newer);
    assert!(JournalStore::open(&dir).unwrap_err().to_string().contains("a newer dc wrote it"));
    overwrite_file(&dir.join("journal.000001"), &segment);
    let cluster = std::fs::read(dir.join("cluster")).unwrap();
    for byte in 0..cluster.len() {
        let mut bytes = cluster.clone();
        bytes[byte] ^= 1;
        overwrite_file(&dir.join("cluster"), &bytes);
        JournalStore::open(&dir).unwrap_err();
    }
    overwrite_file(&dir.join("cluster"), &cluster);
    std::fs::remove_file(dir.join("snapshot.000001")).unwrap();
    assert!(matches!(JournalStore::open(&dir), Err(StoreError::NoSnapshot { .. })));
}

#[test]
fn missing_segment_is_an_error() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    for snapshots in 0..3 {
        let (mut store, _) = open_small(&dir);
        if snapshots > 0 {
            snapshot_now(&mut store).unwrap();
        }
        append(&mut store, 100, 10);
        store.close().unwrap();
        let all = dir_contents(&dir);
        let found = scan_dir(&dir);
        let needed: Vec<_> = found.records.segments.iter().map(|s| s.header.number).collect();
        for number in &found.segments[..found.segments.len() - 1] {
            let name = crate::layout::segment_name(*number);
            let left: Vec<_> = all.iter().filter(|(n, _)| *n != name).cloned().collect();
            let path = dir_with_files(tmp.path(), &left);
            let found = scan_dir(&path);
            if needed.contains(number) {
                assert!(found.error.is_some(), "{name} of {needed:?}");
                assert!(check_state_dir(&path).unwrap().damage.is_some());
            } else {
                assert_eq!(found.error, None);
            }
        }
    }
}

#[test]
fn oversized_record_is_refused_without_trace() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let (mut store, _) = JournalStore::open(&dir).unwrap();
    let long = vec![1; PAYLOAD_BYTES_MAX + 1];
    assert!(matches!(store.append(KIND, &long, AppendPriority::Normal), Err(AppendError::TooLong { .. })));
    assert_eq!(store.append(KIND, &long[1..], AppendPriority::Normal), Ok(2));
    assert_eq!(store.append(KIND, &[], AppendPriority::Normal), Ok(3));
    assert_eq!(store.snapshot(Vec::new(), 4), Err(SnapshotError::Ahead { at_seq: 4 }));
    store.close().unwrap();
    let found = scan_dir(&dir);
    let lengths: Vec<_> = found.records.iter().skip(1).map(|r| r.payload.len()).collect();
    assert_eq!(lengths, [PAYLOAD_BYTES_MAX, 0]);
}

#[test]
fn snapshot_finds_its_record_after_maximum_size_records() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let (mut store, _) =
        JournalStore::open_on(std::sync::Arc::new(dc_sys::files::RealDisk), &dir, StoreOptions::default())
            .unwrap();
    for bytes in [PAYLOAD_BYTES_MAX, PAYLOAD_BYTES_MAX, 5, PAYLOAD_BYTES_MAX / 3, PAYLOAD_BYTES_MAX] {
        let seq = store.append(KIND, &vec![7; bytes], AppendPriority::Normal).unwrap();
        store.wait_durable(seq).unwrap();
        assert_eq!(snapshot_now(&mut store).unwrap().seq, seq);
        let found = scan_dir(&dir);
        assert_eq!((found.error, found.snapshot.unwrap().position.crc), (None, found.journal_end.crc));
    }
}
