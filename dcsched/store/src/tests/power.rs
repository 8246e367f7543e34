//! Power cuts at every moment of a scheduler's life, with any part of the unsynced data lost: acknowledged
//! records are there, nothing else was made up, and no epoch is used twice.

use super::model_disk::{Event, ModelDisk, after_power_cut};
use super::*;
use dc_test_support::random::Random;
use std::sync::Arc;

/// Three runs with rotations and snapshots: the directory's first files, and all events.
fn lives(tmp: &Path) -> (Vec<(String, Vec<u8>)>, Vec<Event>) {
    let dir = tmp.join("state");
    init(&dir).unwrap();
    let base = files(&dir);
    let disk = Arc::new(ModelDisk::default());
    for _ in 0..3 {
        let (mut store, recovered) = Store::open_on(disk.clone(), &dir, small()).unwrap();
        let epoch = recovered.epoch;
        let mut last = store.progress().durable_seq;
        disk.note(Event::Told { seq: last, epoch });
        for n in 0..45u64 {
            last = store.append(KIND, &payload(last + 1), Room::Normal).unwrap();
            if n % 9 == 3 || n % 9 == 8 {
                store.wait_durable(last).unwrap();
                disk.note(Event::Told { seq: last, epoch });
            }
            if n % 20 == 8 {
                snapshot_now(&mut store).unwrap();
            }
        }
        store.close().unwrap();
        disk.note(Event::Told { seq: last, epoch });
    }
    (base, disk.events())
}

#[test]
fn a_power_cut_at_any_instant_loses_nothing_acknowledged() {
    let seed = std::env::var("DC_TEST_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(4);
    let rounds = std::env::var("DC_TEST_ROUNDS").ok().and_then(|s| s.parse().ok()).unwrap_or(12);
    eprintln!("seed {seed}, {rounds} rounds (DC_TEST_SEED, DC_TEST_ROUNDS)");
    let tmp = dir_in_memory();
    let (base, events) = lives(tmp.path());
    assert!(events.len() > 150, "{} events", events.len());
    let mut random = Random::of(seed);
    let (mut states, mut torn) = (0, 0);
    for cut in 0..=events.len() {
        let told = |event: &Event| match event {
            Event::Told { seq, epoch } => Some((*seq, *epoch)),
            _ => None,
        };
        let (told_seq, told_epoch) = events[..cut].iter().rev().find_map(told).unwrap_or((0, 0));
        for round in 0..rounds {
            // Keeps nothing, all, or a random share of the unsynced data.
            let percent = match round {
                0 => 0,
                1 => 100,
                _ => random.below(100),
            };
            let left = after_power_cut(&base, &events[..cut], &mut || random.below(100) < percent);
            let path = directory(tmp.path(), &left);
            let found = read_dir(&path);
            let what = format!("seed {seed}, cut after event {cut}, round {round} ({percent} %)");
            assert_eq!(found.error, None, "{what}");
            let last = check_found(&found, &what);
            assert!(last >= told_seq, "{what}: {last} of {told_seq} acknowledged records");
            assert!(found.epoch >= told_epoch, "{what}: epoch {} after {told_epoch}", found.epoch);
            states += 1;
            torn += usize::from(found.tail != Tail::Clean);
            if round == 2 {
                // The store continues from there, and its new records are read again.
                let (mut store, _) = open_small(&path);
                let last = append(&mut store, 5, 2);
                store.close().unwrap();
                let found = read_dir(&path);
                assert_eq!(found.error, None, "{what}: taken up");
                assert_eq!(check_found(&found, &what), last, "{what}: taken up");
            }
        }
    }
    eprintln!("{states} states, {torn} with a torn tail");
    assert!(torn > 20, "the model tears");
}

/// The checker must find a journal that acknowledges before it syncs.
#[test]
fn telling_too_early_is_seen() {
    let tmp = dir_in_memory();
    let (base, events) = lives(tmp.path());
    let early = events.iter().position(|e| matches!(e, Event::Told { seq, .. } if *seq > 5)).unwrap();
    let sync = events[..early].iter().rposition(|e| matches!(e, Event::Sync { .. })).unwrap();
    let left = after_power_cut(&base, &events[..sync], &mut || false);
    let found = read_dir(&directory(tmp.path(), &left));
    let Event::Told { seq, .. } = events[early] else { unreachable!() };
    assert!(check_found(&found, "early") < seq);
}
