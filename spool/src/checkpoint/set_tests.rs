//! Tests of checkpoint sets in a gang of three, complete and with missing files.

use super::super::tests::{restart_at, temp_spool};
use super::*;
use crate::checkpoint::Region;
use std::path::Path;

const GANG: [SubtaskId; 3] = [SubtaskId(0), SubtaskId(1), SubtaskId(2)];

fn save(checkpoints: &CheckpointStore, subtask: u32, restart: Restart) {
    let data = [subtask as u8, restart.step as u8];
    checkpoints.write(SubtaskId(subtask), restart, &[Region { id: 1, data: &data }]).unwrap();
}

fn save_all(checkpoints: &CheckpointStore, restart: Restart) {
    (0..3).for_each(|subtask| save(checkpoints, subtask, restart));
}

fn corrupt(dir: &Path, subtask: u32, restart: Restart) {
    let path = dir.join(layout::CHECKPOINT_DIR).join(layout::subtask_dir_name(SubtaskId(subtask)));
    let path = path.join(layout::checkpoint(restart));
    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(path, bytes).unwrap();
}

fn sets(checkpoints: &CheckpointStore, before: Option<Restart>, below: u32) -> Vec<Restart> {
    let found = checkpoints.newest_checkpoint_sets(&GANG, before, Attempt(below)).unwrap();
    for (restart, files) in &found.sets {
        assert_eq!(files.len(), GANG.len());
        assert!(files.iter().all(|file| file.restart == *restart));
    }
    found.sets.into_iter().map(|(restart, _)| restart).collect()
}

#[test]
fn only_complete_sets_are_chosen() {
    let (dir, checkpoints) = temp_spool();
    assert_eq!(sets(&checkpoints, None, 2), []);
    save_all(&checkpoints, restart_at(1, 10));
    save_all(&checkpoints, restart_at(1, 20));
    save(&checkpoints, 0, restart_at(1, 30));
    save(&checkpoints, 1, restart_at(1, 30));
    assert_eq!(sets(&checkpoints, None, 2), [restart_at(1, 20), restart_at(1, 10)], "one has no step 30");
    // The same step of different attempts is no set.
    save(&checkpoints, 2, restart_at(2, 30));
    assert_eq!(sets(&checkpoints, None, 3), [restart_at(1, 20), restart_at(1, 10)]);
    assert_eq!(
        sets(&checkpoints, Some(restart_at(1, 20)), 3),
        [restart_at(1, 10)],
        "older than one that is suspect"
    );
    assert_eq!(sets(&checkpoints, None, 1), [], "of attempts that have ended");
    corrupt(dir.path(), 1, restart_at(1, 20));
    assert_eq!(sets(&checkpoints, None, 3), [restart_at(1, 10)]);
    let passed = checkpoints.newest_checkpoint_sets(&GANG, None, Attempt(3)).unwrap().skipped;
    assert!(passed.len() == 1 && passed[0].contains("subtask 1"), "{passed:?}");
}

#[test]
fn all_retained_sets_are_offered() {
    let (_dir, checkpoints) = temp_spool();
    (1..=6).for_each(|step| save_all(&checkpoints, restart_at(1, step)));
    assert_eq!(checkpoints.prune_checkpoint_sets(&GANG, 4, &[]).unwrap(), 2 * GANG.len());
    assert_eq!(sets(&checkpoints, None, 2), [6, 5, 4, 3].map(|step| restart_at(1, step)));
}

#[test]
fn a_rank_that_runs_ahead_loses_no_set() {
    let (dir, checkpoints) = temp_spool();
    for step in [10, 20, 30] {
        save_all(&checkpoints, restart_at(1, step));
    }
    for step in [40, 50, 60, 70] {
        save(&checkpoints, 0, restart_at(1, step));
    }
    corrupt(dir.path(), 2, restart_at(1, 30));
    assert_eq!(
        checkpoints.prune_checkpoint_sets(&GANG, 2, &[]).unwrap(),
        0,
        "two whole ones are needed for that"
    );
    save_all(&checkpoints, restart_at(1, 80));
    assert_eq!(checkpoints.prune_checkpoint_sets(&GANG, 2, &[]).unwrap(), 3, "step 10 of three");
    assert_eq!(sets(&checkpoints, None, 2), [restart_at(1, 80), restart_at(1, 20)]);
    assert_eq!(checkpoints.list(SubtaskId(0)).unwrap().len(), 7, "whatever is newer stays");
    assert_eq!(checkpoints.prune_checkpoint_sets(&GANG, 2, &[]).unwrap(), 0, "nothing the second time");
}

#[test]
fn held_sets_and_held_copies_are_not_pruned() {
    let (_dir, checkpoints) = temp_spool();
    (1..=6).for_each(|step| save_all(&checkpoints, restart_at(1, step)));
    checkpoints.prune_checkpoint_sets(&GANG, 2, &[restart_at(1, 1), restart_at(1, 3)]).unwrap();
    assert_eq!(
        checkpoints.list_checkpoint_sets(&GANG).unwrap(),
        [1, 3, 5, 6].map(|step| restart_at(1, step))
    );
    checkpoints.hold(GANG[0], &[restart_at(1, 3)]).unwrap();
    checkpoints.prune(GANG[0], 1, false).unwrap();
    assert_eq!(checkpoints.list(GANG[0]).unwrap(), [3, 6].map(|step| restart_at(1, step)));
}
