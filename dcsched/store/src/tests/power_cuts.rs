//! Power cuts at every moment of a scheduler's life, with any part of the unsynced data lost: acknowledged
//! records are there, nothing else was made up, and no epoch is used twice.

use super::model_disk::{DiskEvent, RecordingDisk, after_power_cut};
use super::*;
use dc_test_support::random::TestRng;
use std::sync::Arc;

/// Three runs with rotations and snapshots: the directory's first files, and all events.
fn record_three_runs(tmp: &Path) -> (Vec<(String, Vec<u8>)>, Vec<DiskEvent>) {
    let dir = tmp.join("state");
    init(&dir).unwrap();
    let base = dir_contents(&dir);
    let disk = Arc::new(RecordingDisk::default());
    for _ in 0..3 {
        let (mut store, recovered) = JournalStore::open_on(disk.clone(), &dir, small_options()).unwrap();
        let epoch = recovered.epoch;
        let mut last = store.progress().durable_seq;
        disk.record(DiskEvent::Acknowledged { seq: last, epoch });
        for n in 0..45u64 {
            last = store.append(KIND, &payload(last + 1), AppendPriority::Normal).unwrap();
            if n % 9 == 3 || n % 9 == 8 {
                store.wait_durable(last).unwrap();
                disk.record(DiskEvent::Acknowledged { seq: last, epoch });
            }
            if n % 20 == 8 {
                snapshot_now(&mut store).unwrap();
            }
        }
        store.close().unwrap();
        disk.record(DiskEvent::Acknowledged { seq: last, epoch });
    }
    (base, disk.events())
}

#[test]
fn power_cut_never_loses_acknowledged_records() {
    let seed = std::env::var("DC_TEST_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(4);
    let rounds = std::env::var("DC_TEST_ROUNDS").ok().and_then(|s| s.parse().ok()).unwrap_or(12);
    eprintln!("seed {seed}, {rounds} rounds (DC_TEST_SEED, DC_TEST_ROUNDS)");
    let tmp = tempdir_in_memory();
    let (base, events) = record_three_runs(tmp.path());
    assert!(events.len() > 150, "{} events", events.len());
    let mut random = TestRng::from_seed(seed);
    let (mut states, mut torn) = (0, 0);
    for cut in 0..=events.len() {
        let acknowledged = |event: &DiskEvent| match event {
            DiskEvent::Acknowledged { seq, epoch } => Some((*seq, *epoch)),
            _ => None,
        };
        let (acknowledged_seq, acknowledged_epoch) =
            events[..cut].iter().rev().find_map(acknowledged).unwrap_or((0, 0));
        for round in 0..rounds {
            // Keeps nothing, all, or a random share of the unsynced data.
            let percent = match round {
                0 => 0,
                1 => 100,
                _ => random.below(100),
            };
            let left = after_power_cut(&base, &events[..cut], &mut || random.below(100) < percent);
            let path = dir_with_files(tmp.path(), &left);
            let found = scan_dir(&path);
            let what = format!("seed {seed}, cut after event {cut}, round {round} ({percent} %)");
            assert_eq!(found.error, None, "{what}");
            let last = assert_scan_consistent(&found, &what);
            assert!(last >= acknowledged_seq, "{what}: {last} of {acknowledged_seq} acknowledged records");
            assert!(
                found.epoch >= acknowledged_epoch,
                "{what}: epoch {} after {acknowledged_epoch}",
                found.epoch
            );
            states += 1;
            torn += usize::from(found.tail != StoreTail::Clean);
            if round == 2 {
                // The store continues from there, and its new records are read again.
                let (mut store, _) = open_small(&path);
                let last = append(&mut store, 5, 2);
                store.close().unwrap();
                let found = scan_dir(&path);
                assert_eq!(found.error, None, "{what}: taken up");
                assert_eq!(assert_scan_consistent(&found, &what), last, "{what}: taken up");
            }
        }
    }
    eprintln!("{states} states, {torn} with a torn tail");
    assert!(torn > 20, "the model tears");
}

/// The checker must find a journal that acknowledges before it syncs.
#[test]
fn checker_detects_acknowledgement_before_sync() {
    let tmp = tempdir_in_memory();
    let (base, events) = record_three_runs(tmp.path());
    let early =
        events.iter().position(|e| matches!(e, DiskEvent::Acknowledged { seq, .. } if *seq > 5)).unwrap();
    let sync = events[..early].iter().rposition(|e| matches!(e, DiskEvent::Sync { .. })).unwrap();
    let left = after_power_cut(&base, &events[..sync], &mut || false);
    let found = scan_dir(&dir_with_files(tmp.path(), &left));
    let DiskEvent::Acknowledged { seq, .. } = events[early] else { unreachable!() };
    assert!(assert_scan_consistent(&found, "early") < seq);
}
