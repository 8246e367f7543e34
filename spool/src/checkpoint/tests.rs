//! Writing, choosing and pruning on a real disk, and on one that fails.

use super::*;
use crate::header::HeaderError;
use dc_model::Attempt;
use dc_sys::fakes::{DiskFault, FailingDisk};
use dc_sys::files::TMP_PREFIX;
use nix::errno::Errno;
use std::path::Path;
use std::sync::Arc;

pub(super) const JOB: JobUuid = JobUuid([7; 16]);
pub(super) const SUBTASK: SubtaskId = SubtaskId(3);

pub(super) fn restart_at(attempt: u32, step: u64) -> Restart {
    Restart { attempt: Attempt(attempt), step }
}

/// A spool directory with nothing but `ckpt/` in it.
pub(super) fn temp_spool() -> (tempfile::TempDir, CheckpointStore) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join(layout::CHECKPOINT_DIR)).unwrap();
    let checkpoints = CheckpointStore::open(&OpenDir::open(dir.path()).unwrap(), JOB).unwrap();
    (dir, checkpoints)
}

pub(super) fn file(dir: &Path, restart: Restart) -> std::path::PathBuf {
    dir.join(layout::CHECKPOINT_DIR).join(layout::subtask_dir_name(SUBTASK)).join(layout::checkpoint(restart))
}

pub(super) fn save(checkpoints: &CheckpointStore, restart: Restart) {
    let data = [restart.attempt.0 as u8, restart.step as u8, 9];
    checkpoints.write(SUBTASK, restart, &[Region { id: 1, data: &data }]).unwrap();
}

fn corrupt(dir: &Path, restart: Restart) {
    let path = file(dir, restart);
    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(path, bytes).unwrap();
}

fn names(dir: &Path) -> Vec<String> {
    let Ok(entries) =
        std::fs::read_dir(dir.join(layout::CHECKPOINT_DIR).join(layout::subtask_dir_name(SUBTASK)))
    else {
        return Vec::new();
    };
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn regions_are_restored_by_id() {
    let (_dir, checkpoints) = temp_spool();
    let large: Vec<u8> = (0..3_000_000u32).map(|i| (i % 251) as u8).collect();
    let regions =
        [Region { id: 5, data: &large }, Region { id: 0, data: b"" }, Region { id: 9, data: b"small" }];
    checkpoints.write(SUBTASK, restart_at(1, 10), &regions).unwrap();
    let checkpoint = checkpoints.open_verified(SUBTASK, restart_at(1, 10)).unwrap();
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
fn region_mismatch_fails_without_changing_memory() {
    let (_dir, checkpoints) = temp_spool();
    checkpoints
        .write(SUBTASK, restart_at(1, 1), &[Region { id: 1, data: b"abc" }, Region { id: 2, data: b"de" }])
        .unwrap();
    let checkpoint = checkpoints.open_verified(SUBTASK, restart_at(1, 1)).unwrap();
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
    let twice = checkpoints.write(SUBTASK, restart_at(1, 2), &[Region { id: 1, data: b"" }; 2]);
    assert_eq!(twice, Err(CheckpointError::RepeatedRegion(1)));
}

#[test]
fn a_stream_is_one_region() {
    let (_dir, checkpoints) = temp_spool();
    let data = vec![3; 600_000];
    assert_eq!(checkpoints.write_stream(SUBTASK, restart_at(1, 1), 0, &mut &data[..], "x").unwrap(), 600_000);
    let checkpoint = checkpoints.open_verified(SUBTASK, restart_at(1, 1)).unwrap();
    assert_eq!(checkpoint.regions(), [RegionTableEntry { id: 0, bytes: 600_000 }]);
    checkpoints.write_stream(SUBTASK, restart_at(1, 2), 0, &mut std::io::empty(), "x").unwrap();
    assert_eq!(checkpoints.list(SUBTASK).unwrap(), [restart_at(1, 1), restart_at(1, 2)]);
    assert_eq!(checkpoints.list(SubtaskId(9)).unwrap(), []);
}

#[test]
fn choice_is_the_two_newest_of_ended_attempts() {
    let (dir, checkpoints) = temp_spool();
    for restart in [restart_at(1, 10), restart_at(1, 20), restart_at(2, 15), restart_at(3, 17)] {
        save(&checkpoints, restart);
    }
    let chosen = |before, below| {
        let choice = checkpoints.newest_valid(SUBTASK, before, Attempt(below)).unwrap();
        (choice.from.map(|f| f.restart), choice.older.map(|f| f.restart), choice.skipped.len())
    };
    assert_eq!(chosen(None, 4), (Some(restart_at(3, 17)), Some(restart_at(2, 15)), 0));
    assert_eq!(
        chosen(None, 3),
        (Some(restart_at(2, 15)), Some(restart_at(1, 20)), 0),
        "attempt 3 has not ended"
    );
    assert_eq!(chosen(Some(restart_at(1, 20)), 4), (Some(restart_at(1, 10)), None, 0));
    assert_eq!(chosen(None, 1), (None, None, 0));
    corrupt(dir.path(), restart_at(3, 17));
    corrupt(dir.path(), restart_at(1, 20));
    assert_eq!(chosen(None, 4), (Some(restart_at(2, 15)), Some(restart_at(1, 10)), 2));
    let choice = checkpoints.newest_valid(SUBTASK, None, Attempt(4)).unwrap();
    assert_eq!(choice.from.unwrap().path, file(dir.path(), restart_at(2, 15)));
    assert!(choice.skipped[0].starts_with("skipped step 17 of attempt 3: checkpoint /"));
    assert!(choice.skipped[0].ends_with("its content is damaged"), "{:?}", choice.skipped);
    assert_eq!(
        checkpoints.newest_valid(SubtaskId(8), None, Attempt(4)).unwrap(),
        CheckpointChoice::default()
    );
}

#[test]
fn misplaced_checkpoint_is_rejected() {
    let (dir, checkpoints) = temp_spool();
    save(&checkpoints, restart_at(1, 10));
    let bytes = std::fs::read(file(dir.path(), restart_at(1, 10))).unwrap();
    let refused = |result: Result<CheckpointReader, RecordFileError>| match result {
        Err(RecordFileError::Refused { why, .. }) => why,
        other => panic!("{other:?}"),
    };
    for other in [restart_at(2, 10), restart_at(1, 11)] {
        std::fs::write(file(dir.path(), other), &bytes).unwrap();
        assert_eq!(refused(checkpoints.open_verified(SUBTASK, other)), HeaderError::Misplaced);
        let path = file(dir.path(), other);
        assert_eq!(refused(CheckpointReader::open_path(&path, JOB, SUBTASK)), HeaderError::Misplaced);
    }
    let path = file(dir.path(), restart_at(1, 10));
    assert_eq!(refused(CheckpointReader::open_path(&path, JOB, SubtaskId(4))), HeaderError::Misplaced);
    let other = JobUuid([8; 16]);
    assert!(matches!(
        refused(CheckpointReader::open_path(&path, other, SUBTASK)),
        HeaderError::Foreign { expected, found } if (expected, found) == (other, JOB)
    ));
    assert!(CheckpointReader::open_path(&path, JOB, SUBTASK).is_ok());
    let copy = dir.path().join("copy");
    std::fs::copy(&path, &copy).unwrap();
    assert_eq!(refused(CheckpointReader::open_path(&copy, JOB, SUBTASK)), HeaderError::Misplaced);
    let choice = checkpoints.newest_valid(SUBTASK, None, Attempt(9)).unwrap();
    assert_eq!(choice.from.unwrap().restart, restart_at(1, 10), "the foreign ones are passed over");
    assert_eq!(choice.skipped.len(), 2);
}

#[test]
fn checkpoint_symlink_is_not_followed() {
    let (dir, checkpoints) = temp_spool();
    save(&checkpoints, restart_at(1, 10));
    let elsewhere = dir.path().join("elsewhere");
    std::fs::rename(file(dir.path(), restart_at(1, 10)), &elsewhere).unwrap();
    std::os::unix::fs::symlink(&elsewhere, file(dir.path(), restart_at(1, 10))).unwrap();
    assert!(checkpoints.open_verified(SUBTASK, restart_at(1, 10)).is_err());
}

#[test]
fn prune_keeps_two_valid_checkpoints_across_attempts() {
    let (dir, checkpoints) = temp_spool();
    for restart in [restart_at(1, 1), restart_at(1, 2), restart_at(2, 1), restart_at(2, 2), restart_at(3, 1)]
    {
        save(&checkpoints, restart);
    }
    corrupt(dir.path(), restart_at(1, 2));
    corrupt(dir.path(), restart_at(2, 2));
    corrupt(dir.path(), restart_at(3, 1));
    let pruned = checkpoints.prune(SUBTASK, 2, false).unwrap();
    assert_eq!(
        (pruned.kept, pruned.removed),
        (vec![restart_at(2, 1), restart_at(1, 1)], 0),
        "both are needed"
    );
    save(&checkpoints, restart_at(3, 2));
    let pruned = checkpoints.prune(SUBTASK, 2, false).unwrap();
    assert_eq!(
        (pruned.kept, pruned.removed),
        (vec![restart_at(3, 2), restart_at(2, 1)], 2),
        "a valid and a damaged one"
    );
    assert_eq!(
        checkpoints.list(SUBTASK).unwrap(),
        [restart_at(2, 1), restart_at(2, 2), restart_at(3, 1), restart_at(3, 2)]
    );
}

#[test]
fn prune_removes_nothing_until_newer_ones_are_verified() {
    let (dir, checkpoints) = temp_spool();
    for step in 1..=4 {
        save(&checkpoints, restart_at(1, step));
    }
    for step in 2..=4 {
        corrupt(dir.path(), restart_at(1, step));
    }
    let pruned = checkpoints.prune(SUBTASK, 2, true).unwrap();
    assert_eq!((pruned.kept, pruned.removed), (vec![restart_at(1, 1)], 0));
    assert_eq!(names(dir.path()).len(), 4);
}

#[test]
fn prune_removes_temp_files_of_dead_writers() {
    let (dir, checkpoints) = temp_spool();
    save(&checkpoints, restart_at(1, 1));
    let half = file(dir.path(), restart_at(1, 1)).with_file_name(format!("{TMP_PREFIX}half"));
    std::fs::write(&half, b"half").unwrap();
    assert_eq!(checkpoints.prune(SUBTASK, 2, false).unwrap().swept, 0, "its writer may be alive");
    assert!(half.exists());
    assert_eq!(checkpoints.prune(SUBTASK, 2, true).unwrap().swept, 1);
    assert_eq!(names(dir.path()).len(), 1);
    assert_eq!(checkpoints.prune(SubtaskId(99), 2, true).unwrap(), PruneOutcome::default());
}

/// Makes every call of a write fail, in each way: the write returns an error, no partial file is visible, and the
/// previous checkpoint stays.
#[test]
fn failed_write_keeps_the_previous_checkpoint() {
    let never = Arc::new(FailingDisk::never_failing());
    let calls = {
        let (dir, _) = temp_spool();
        let on = OpenDir::open_on(never.clone(), dir.path()).unwrap();
        save(&CheckpointStore::open(&on, JOB).unwrap(), restart_at(1, 1));
        never.calls().len()
    };
    assert!(calls >= 8, "{:?}", never.calls());
    let faults =
        [DiskFault::Error(Errno::ENOSPC), DiskFault::Error(Errno::EIO), DiskFault::DoneButError(Errno::EIO)];
    let mut met = 0;
    for (first, fault) in (0..calls).flat_map(|first| faults.map(|fault| (first, fault))) {
        for persistent in [false, true] {
            let (dir, good) = temp_spool();
            if first > 2 {
                save(&good, restart_at(1, 1));
            }
            let before = names(dir.path());
            let disk = Arc::new(FailingDisk::new(first, fault, persistent));
            let on = OpenDir::open_on(disk.clone(), dir.path()).unwrap();
            let checkpoints = CheckpointStore::open(&on, JOB).unwrap();
            let result = checkpoints.write(SUBTASK, restart_at(1, 2), &[Region { id: 1, data: b"data" }]);
            if disk.calls().len() <= first {
                continue; // There was one call less: the directory was there.
            }
            let after = names(dir.path());
            met += 1;
            let error = result.unwrap_err();
            let renamed = disk.calls().iter().any(|call| call.op == dc_sys::files::FileOp::Rename);
            if renamed {
                // The file is visible but complete: only the writer is unsure of its state.
                assert!(after == before || good.open_verified(SUBTASK, restart_at(1, 2)).is_ok(), "{error}");
            } else {
                assert_eq!(after, before, "call {first}, {fault:?}: {error}");
            }
            assert!(after.iter().all(|name| !name.starts_with(TMP_PREFIX)));
            save(&good, restart_at(2, 3));
        }
    }
    println!("trust: changes of a disk made to fail, a checkpoint: {met} calls");
}

#[test]
fn short_writes_are_continued() {
    let (dir, good) = temp_spool();
    let disk = Arc::new(FailingDisk::new(0, DiskFault::ShortIo, true));
    let on = OpenDir::open_on(disk, dir.path()).unwrap();
    save(&CheckpointStore::open(&on, JOB).unwrap(), restart_at(1, 1));
    assert!(good.open_verified(SUBTASK, restart_at(1, 1)).is_ok());
}

#[test]
fn file_changed_after_verification_is_an_error() {
    let (dir, checkpoints) = temp_spool();
    save(&checkpoints, restart_at(1, 1));
    let checkpoint = checkpoints.open_verified(SUBTASK, restart_at(1, 1)).unwrap();
    corrupt(dir.path(), restart_at(1, 1));
    assert!(checkpoint.restore(&mut [RegionMut { id: 1, data: &mut [0; 3] }]).is_err());
    assert!(checkpoint.copy_to(&mut Vec::new(), "memory").is_err());
}
