//! Writing, choosing and pruning on a real disk, and on one that fails.

use super::*;
use crate::header::HeaderError;
use dc_model::Attempt;
use dc_sys::fakes::{FailingDisk, Fault};
use dc_sys::files::TMP_PREFIX;
use nix::errno::Errno;
use std::path::Path;
use std::sync::Arc;

pub(super) const JOB: JobUuid = JobUuid([7; 16]);
pub(super) const SUB: SubtaskId = SubtaskId(3);

pub(super) fn at(attempt: u32, step: u64) -> Restart {
    Restart { attempt: Attempt(attempt), step }
}

/// A spool directory with nothing but `ckpt/` in it.
pub(super) fn spool() -> (tempfile::TempDir, Checkpoints) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join(layout::CKPT)).unwrap();
    let checkpoints = Checkpoints::open(&Dir::open(dir.path()).unwrap(), JOB).unwrap();
    (dir, checkpoints)
}

pub(super) fn file(dir: &Path, restart: Restart) -> std::path::PathBuf {
    dir.join(layout::CKPT).join(layout::subtask_dir(SUB)).join(layout::checkpoint(restart))
}

pub(super) fn save(checkpoints: &Checkpoints, restart: Restart) {
    let data = [restart.attempt.0 as u8, restart.step as u8, 9];
    checkpoints.write(SUB, restart, &[Region { id: 1, data: &data }]).unwrap();
}

fn spoil(dir: &Path, restart: Restart) {
    let path = file(dir, restart);
    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(path, bytes).unwrap();
}

fn names(dir: &Path) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(dir.join(layout::CKPT).join(layout::subtask_dir(SUB))) else {
        return Vec::new();
    };
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn regions_come_back_by_id() {
    let (_dir, checkpoints) = spool();
    let large: Vec<u8> = (0..3_000_000u32).map(|i| (i % 251) as u8).collect();
    let regions =
        [Region { id: 5, data: &large }, Region { id: 0, data: b"" }, Region { id: 9, data: b"small" }];
    checkpoints.write(SUB, at(1, 10), &regions).unwrap();
    let checkpoint = checkpoints.open_verified(SUB, at(1, 10)).unwrap();
    let (mut small, mut back) = ([0; 5], vec![0; large.len()]);
    checkpoint
        .restore(&mut [
            RegionMut { id: 9, data: &mut small },
            RegionMut { id: 5, data: &mut back },
            RegionMut { id: 0, data: &mut [] },
        ])
        .unwrap();
    assert_eq!(&small, b"small");
    assert!(back == large);
    let mut all = Vec::new();
    checkpoint.copy_to(&mut all, "memory").unwrap();
    assert!(all == [&large[..], b"small"].concat());
}

#[test]
fn other_regions_are_an_error_that_changes_nothing() {
    let (_dir, checkpoints) = spool();
    checkpoints
        .write(SUB, at(1, 1), &[Region { id: 1, data: b"abc" }, Region { id: 2, data: b"de" }])
        .unwrap();
    let checkpoint = checkpoints.open_verified(SUB, at(1, 1)).unwrap();
    for ids_and_lengths in [
        &[(1, 3)][..],
        &[(1, 3), (2, 3)],
        &[(1, 3), (3, 2)],
        &[(1, 3), (2, 2), (3, 0)],
        &[(1, 3), (1, 3)],
        &[],
    ] {
        let mut buffers: Vec<_> = ids_and_lengths.iter().map(|(_, len)| vec![0xee; *len]).collect();
        let mut regions: Vec<_> = buffers
            .iter_mut()
            .zip(ids_and_lengths)
            .map(|(data, (id, _))| RegionMut { id: *id, data })
            .collect();
        checkpoint.restore(&mut regions).unwrap_err();
        assert!(buffers.iter().flatten().all(|b| *b == 0xee), "{ids_and_lengths:?}");
    }
    let twice = checkpoints.write(SUB, at(1, 2), &[Region { id: 1, data: b"" }; 2]);
    assert_eq!(twice, Err(CheckpointError::RepeatedRegion(1)));
}

#[test]
fn a_stream_is_one_region() {
    let (_dir, checkpoints) = spool();
    let data = vec![3; 600_000];
    assert_eq!(checkpoints.write_stream(SUB, at(1, 1), 0, &mut &data[..], "x").unwrap(), 600_000);
    let checkpoint = checkpoints.open_verified(SUB, at(1, 1)).unwrap();
    assert_eq!(checkpoint.regions(), [Entry { id: 0, bytes: 600_000 }]);
    checkpoints.write_stream(SUB, at(1, 2), 0, &mut std::io::empty(), "x").unwrap();
    assert_eq!(checkpoints.list(SUB).unwrap(), [at(1, 1), at(1, 2)]);
    assert_eq!(checkpoints.list(SubtaskId(9)).unwrap(), []);
}

#[test]
fn the_newest_of_ended_attempts_and_the_one_before() {
    let (dir, checkpoints) = spool();
    for restart in [at(1, 10), at(1, 20), at(2, 15), at(3, 17)] {
        save(&checkpoints, restart);
    }
    let chosen = |before, below| {
        let choice = checkpoints.newest_valid(SUB, before, Attempt(below)).unwrap();
        (choice.from.map(|f| f.restart), choice.older.map(|f| f.restart), choice.passed_over.len())
    };
    assert_eq!(chosen(None, 4), (Some(at(3, 17)), Some(at(2, 15)), 0));
    assert_eq!(chosen(None, 3), (Some(at(2, 15)), Some(at(1, 20)), 0), "attempt 3 has not ended");
    assert_eq!(chosen(Some(at(1, 20)), 4), (Some(at(1, 10)), None, 0));
    assert_eq!(chosen(None, 1), (None, None, 0));
    spoil(dir.path(), at(3, 17));
    spoil(dir.path(), at(1, 20));
    assert_eq!(chosen(None, 4), (Some(at(2, 15)), Some(at(1, 10)), 2));
    let choice = checkpoints.newest_valid(SUB, None, Attempt(4)).unwrap();
    assert_eq!(choice.from.unwrap().path, file(dir.path(), at(2, 15)));
    assert!(choice.passed_over[0].starts_with("skipped step 17 of attempt 3: checkpoint /"));
    assert!(choice.passed_over[0].ends_with("its content is damaged"), "{:?}", choice.passed_over);
    assert_eq!(checkpoints.newest_valid(SubtaskId(8), None, Attempt(4)).unwrap(), Choice::default());
}

#[test]
fn swapped_between_subtasks_attempts_steps_and_jobs_is_refused() {
    let (dir, checkpoints) = spool();
    save(&checkpoints, at(1, 10));
    let bytes = std::fs::read(file(dir.path(), at(1, 10))).unwrap();
    let refused = |result: Result<Checkpoint, RecordError>| match result {
        Err(RecordError::Refused { why, .. }) => why,
        other => panic!("{other:?}"),
    };
    for other in [at(2, 10), at(1, 11)] {
        std::fs::write(file(dir.path(), other), &bytes).unwrap();
        assert_eq!(refused(checkpoints.open_verified(SUB, other)), HeaderError::Misplaced);
        let path = file(dir.path(), other);
        assert_eq!(refused(Checkpoint::open_path(&path, JOB, SUB)), HeaderError::Misplaced);
    }
    let path = file(dir.path(), at(1, 10));
    assert_eq!(refused(Checkpoint::open_path(&path, JOB, SubtaskId(4))), HeaderError::Misplaced);
    let other = JobUuid([8; 16]);
    assert!(matches!(
        refused(Checkpoint::open_path(&path, other, SUB)),
        HeaderError::Foreign { expected, found } if (expected, found) == (other, JOB)
    ));
    assert!(Checkpoint::open_path(&path, JOB, SUB).is_ok());
    let copy = dir.path().join("copy");
    std::fs::copy(&path, &copy).unwrap();
    assert_eq!(refused(Checkpoint::open_path(&copy, JOB, SUB)), HeaderError::Misplaced);
    let choice = checkpoints.newest_valid(SUB, None, Attempt(9)).unwrap();
    assert_eq!(choice.from.unwrap().restart, at(1, 10), "the foreign ones are passed over");
    assert_eq!(choice.passed_over.len(), 2);
}

#[test]
fn a_link_is_not_followed() {
    let (dir, checkpoints) = spool();
    save(&checkpoints, at(1, 10));
    let elsewhere = dir.path().join("elsewhere");
    std::fs::rename(file(dir.path(), at(1, 10)), &elsewhere).unwrap();
    std::os::unix::fs::symlink(&elsewhere, file(dir.path(), at(1, 10))).unwrap();
    assert!(checkpoints.open_verified(SUB, at(1, 10)).is_err());
}

#[test]
fn two_valid_ones_are_kept_across_attempts() {
    let (dir, checkpoints) = spool();
    for restart in [at(1, 1), at(1, 2), at(2, 1), at(2, 2), at(3, 1)] {
        save(&checkpoints, restart);
    }
    spoil(dir.path(), at(1, 2));
    spoil(dir.path(), at(2, 2));
    spoil(dir.path(), at(3, 1));
    let pruned = checkpoints.prune(SUB, 2, false).unwrap();
    assert_eq!((pruned.kept, pruned.removed), (vec![at(2, 1), at(1, 1)], 0), "both are needed");
    save(&checkpoints, at(3, 2));
    let pruned = checkpoints.prune(SUB, 2, false).unwrap();
    assert_eq!((pruned.kept, pruned.removed), (vec![at(3, 2), at(2, 1)], 2), "a valid and a damaged one");
    assert_eq!(checkpoints.list(SUB).unwrap(), [at(2, 1), at(2, 2), at(3, 1), at(3, 2)]);
}

#[test]
fn nothing_goes_before_enough_newer_ones_are_verified() {
    let (dir, checkpoints) = spool();
    for step in 1..=4 {
        save(&checkpoints, at(1, step));
    }
    for step in 2..=4 {
        spoil(dir.path(), at(1, step));
    }
    let pruned = checkpoints.prune(SUB, 2, true).unwrap();
    assert_eq!((pruned.kept, pruned.removed), (vec![at(1, 1)], 0));
    assert_eq!(names(dir.path()).len(), 4);
}

#[test]
fn unfinished_files_of_the_dead_are_swept() {
    let (dir, checkpoints) = spool();
    save(&checkpoints, at(1, 1));
    let half = file(dir.path(), at(1, 1)).with_file_name(format!("{TMP_PREFIX}half"));
    std::fs::write(&half, b"half").unwrap();
    assert_eq!(checkpoints.prune(SUB, 2, false).unwrap().swept, 0, "its writer may be alive");
    assert!(half.exists());
    assert_eq!(checkpoints.prune(SUB, 2, true).unwrap().swept, 1);
    assert_eq!(names(dir.path()).len(), 1);
    assert_eq!(checkpoints.prune(SubtaskId(99), 2, true).unwrap(), Pruned::default());
}

/// Makes every call of a write fail, in each way: the write returns an error, no partial file is visible, and the
/// previous checkpoint stays.
#[test]
fn a_disk_that_fails_leaves_the_one_before() {
    let never = Arc::new(FailingDisk::never());
    let calls = {
        let (dir, _) = spool();
        let on = Dir::open_on(never.clone(), dir.path()).unwrap();
        save(&Checkpoints::open(&on, JOB).unwrap(), at(1, 1));
        never.calls().len()
    };
    assert!(calls >= 8, "{:?}", never.calls());
    let faults = [Fault::Error(Errno::ENOSPC), Fault::Error(Errno::EIO), Fault::DoneBut(Errno::EIO)];
    let mut met = 0;
    for (first, fault) in (0..calls).flat_map(|first| faults.map(|fault| (first, fault))) {
        for persistent in [false, true] {
            let (dir, good) = spool();
            if first > 2 {
                save(&good, at(1, 1));
            }
            let before = names(dir.path());
            let disk = Arc::new(FailingDisk::new(first, fault, persistent));
            let on = Dir::open_on(disk.clone(), dir.path()).unwrap();
            let checkpoints = Checkpoints::open(&on, JOB).unwrap();
            let result = checkpoints.write(SUB, at(1, 2), &[Region { id: 1, data: b"data" }]);
            if disk.calls().len() <= first {
                continue; // There was one call less: the directory was there.
            }
            let after = names(dir.path());
            met += 1;
            let error = result.unwrap_err();
            let renamed = disk.calls().iter().any(|call| call.op == dc_sys::files::Op::Rename);
            if renamed {
                // The file is visible but complete: only the writer is unsure of its state.
                assert!(after == before || good.open_verified(SUB, at(1, 2)).is_ok(), "{error}");
            } else {
                assert_eq!(after, before, "call {first}, {fault:?}: {error}");
            }
            assert!(after.iter().all(|name| !name.starts_with(TMP_PREFIX)));
            save(&good, at(2, 3));
        }
    }
    println!("trust: changes of a disk made to fail, a checkpoint: {met} calls");
}

#[test]
fn short_writes_are_gone_on_with() {
    let (dir, good) = spool();
    let disk = Arc::new(FailingDisk::new(0, Fault::Short, true));
    let on = Dir::open_on(disk, dir.path()).unwrap();
    save(&Checkpoints::open(&on, JOB).unwrap(), at(1, 1));
    assert!(good.open_verified(SUB, at(1, 1)).is_ok());
}

#[test]
fn a_file_that_changes_between_the_two_readings_is_an_error() {
    let (dir, checkpoints) = spool();
    save(&checkpoints, at(1, 1));
    let checkpoint = checkpoints.open_verified(SUB, at(1, 1)).unwrap();
    spoil(dir.path(), at(1, 1));
    assert!(checkpoint.restore(&mut [RegionMut { id: 1, data: &mut [0; 3] }]).is_err());
    assert!(checkpoint.copy_to(&mut Vec::new(), "memory").is_err());
}
