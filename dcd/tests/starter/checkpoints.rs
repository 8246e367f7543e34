//! Checkpoints and results in the starter: where an attempt restarts from, what it left, what is pruned.

use crate::harness::{StarterHarness, proc, shell_launch};
use dc_model::wire::{AttemptLaunch, EndReport, FromStarter};
use dc_model::{Attempt, Outcome, Restart, ResultMeta, SubtaskId};
use dc_spool::checkpoint::{CheckpointStore, Region};
use dc_spool::progress::ProgressSlots;
use dc_spool::result::{Dtype, Layout, ResultStore};
use dc_sys::files::OpenDir;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

const SUBTASK: SubtaskId = SubtaskId(1);

fn restart_at(attempt: u32, step: u64) -> Restart {
    Restart { attempt: Attempt(attempt), step }
}

fn checkpoints(job: &StarterHarness) -> CheckpointStore {
    CheckpointStore::open(&OpenDir::open(job.dir.path()).unwrap(), job.uuid).unwrap()
}

fn write(job: &StarterHarness, which: Restart) {
    let data = which.step.to_le_bytes();
    checkpoints(job).write(SUBTASK, which, &[Region { id: 0, data: &data }]).unwrap();
}

fn path(job: &StarterHarness, which: Restart) -> PathBuf {
    job.dir.path().join("ckpt/00000001").join(dc_spool::layout::checkpoint(which))
}

fn damage(job: &StarterHarness, which: Restart) {
    let path = path(job, which);
    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(path, bytes).unwrap();
}

/// A launch that prints the checkpoints from which it is to restart.
fn printing_launch(attempt: u32, resume_before: Option<Restart>) -> AttemptLaunch {
    let script = "echo \"$DC_RESTART_FROM\"; echo \"$DC_RESTART_FROM_OLDER\"; exit 1";
    AttemptLaunch { attempt: Attempt(attempt), resume_before, ..shell_launch(SUBTASK.0, script) }
}

fn started_from(job: &mut StarterHarness) -> Option<Restart> {
    job.wait_for(|m| match m {
        FromStarter::Started { from, .. } => Some(*from),
        _ => None,
    })
}

/// The restart checkpoint and the printed paths of an attempt, and the checkpoint reported at its end.
fn run_and_observe(
    job: &mut StarterHarness,
    launch: AttemptLaunch,
) -> (Option<Restart>, Vec<String>, Option<Restart>) {
    job.launch(launch);
    let from = started_from(job);
    let text = job.text(SUBTASK.0, false);
    let left = job.wait_for(|m| match m {
        FromStarter::Ended(EndReport { checkpoint, .. }) => Some(*checkpoint),
        _ => None,
    });
    (from, text.lines().map(str::to_owned).collect(), left)
}

fn shown(job: &StarterHarness, which: Restart) -> String {
    path(job, which).to_str().unwrap().to_owned()
}

#[test]
fn restart_uses_the_newest_valid_checkpoint_of_ended_attempts() {
    let mut job = StarterHarness::shell();
    let (from, text, left) = run_and_observe(&mut job, printing_launch(1, None));
    assert_eq!((from, &text[..], left), (None, &[String::new(), String::new()][..], None));

    write(&job, restart_at(1, 10));
    write(&job, restart_at(1, 20));
    let (from, text, _) = run_and_observe(&mut job, printing_launch(2, None));
    assert_eq!(from, Some(restart_at(1, 20)));
    assert_eq!(text, [shown(&job, restart_at(1, 20)), shown(&job, restart_at(1, 10))]);

    // Newest attempt first, then newest step; an older one after two failed restarts from the newest.
    write(&job, restart_at(2, 15));
    assert_eq!(run_and_observe(&mut job, printing_launch(3, None)).0, Some(restart_at(2, 15)));
    assert_eq!(
        run_and_observe(&mut job, printing_launch(4, Some(restart_at(2, 15)))).0,
        Some(restart_at(1, 20))
    );
    // Checkpoints of an attempt that has not ended are ignored.
    write(&job, restart_at(6, 1));
    assert_eq!(run_and_observe(&mut job, printing_launch(6, None)).0, Some(restart_at(2, 15)));
}

#[test]
fn damaged_checkpoint_is_skipped_and_reported() {
    let mut job = StarterHarness::shell();
    write(&job, restart_at(1, 10));
    write(&job, restart_at(1, 20));
    damage(&job, restart_at(1, 20));
    let (from, ..) = run_and_observe(&mut job, printing_launch(2, None));
    assert_eq!(from, Some(restart_at(1, 10)));
    let notice = job.wait_for(|m| match m {
        FromStarter::Notice { text } => Some(text.clone()),
        _ => None,
    });
    assert!(notice.contains("subtask 1") && notice.contains("skipped"), "{notice}");
    damage(&job, restart_at(1, 10));
    assert_eq!(
        run_and_observe(&mut job, printing_launch(3, None)).0,
        None,
        "from the beginning, where none is left"
    );
}

#[test]
fn failed_attempt_reports_its_newest_valid_checkpoint() {
    let mut job = StarterHarness::shell();
    let fifo = job.dir.path().join("go");
    nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
    job.launch(AttemptLaunch { attempt: Attempt(1), ..shell_launch(SUBTASK.0, "read x < go; exit 1") });
    job.wait_for_start(SUBTASK.0);
    write(&job, restart_at(1, 7));
    write(&job, restart_at(1, 8));
    damage(&job, restart_at(1, 8));
    std::fs::write(fifo, "\n").unwrap();
    let left = job.wait_for(|m| match m {
        FromStarter::Ended(EndReport { checkpoint, .. }) => Some(*checkpoint),
        _ => None,
    });
    assert_eq!(left, Some(restart_at(1, 7)), "its newest valid one");
    // An attempt that writes no checkpoint reports none, even if earlier ones exist.
    assert_eq!(run_and_observe(&mut job, printing_launch(2, None)).2, None);
}

#[test]
fn starter_prunes_to_two_valid_checkpoints() {
    let mut job = StarterHarness::shell();
    job.launch(shell_launch(SUBTASK.0, "exec sleep 600"));
    job.wait_for_start(SUBTASK.0);
    for step in 1..=5 {
        write(&job, restart_at(1, step));
    }
    let listed = |job: &StarterHarness| checkpoints(job).list(SUBTASK).unwrap();
    proc::until("two checkpoints to be left", || listed(&job) == [restart_at(1, 4), restart_at(1, 5)]);
    // Damaged checkpoints do not count: the last two valid ones stay.
    write(&job, restart_at(1, 6));
    damage(&job, restart_at(1, 6));
    write(&job, restart_at(1, 7));
    proc::until("the oldest to go", || !path(&job, restart_at(1, 4)).exists());
    assert_eq!(listed(&job), [restart_at(1, 5), restart_at(1, 6), restart_at(1, 7)]);
    job.stop(SUBTASK.0, 1, 9);
    assert_eq!(job.wait_for_end_and_stopped(SUBTASK.0), (Outcome::Signalled(9), true));
    // Half-written files of a dead attempt are removed before the next one starts.
    let rest = job.dir.path().join("ckpt/00000001").join(format!("{}rest", dc_sys::files::TMP_PREFIX));
    std::fs::write(&rest, "half").unwrap();
    assert_eq!(run_and_observe(&mut job, printing_launch(2, None)).0, Some(restart_at(1, 7)));
    assert!(!rest.exists());
}

#[test]
fn end_report_includes_result_and_progress() {
    let mut job = StarterHarness::shell();
    let slots = ProgressSlots::from_fd(OwnedFd::from(job.progress.try_clone().unwrap()), 16).unwrap();
    let fifo = job.dir.path().join("go");
    nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
    job.launch(shell_launch(SUBTASK.0, "read x < go"));
    job.wait_for_start(SUBTASK.0);
    let path = PathBuf::from(format!("/proc/{}/fd/5", job.starter.pid));
    let slot = dc_spool::progress::ProgressSlot::open(&path, dc_model::Rank(1), SUBTASK, Attempt(1)).unwrap();
    slot.report_cells(9);
    assert_eq!(slots.read(dc_model::Rank(1)).map(|p| p.cells), Some(9));
    let results = ResultStore::open(&OpenDir::open(job.dir.path()).unwrap(), job.uuid).unwrap();
    let mut writer = results.writer(SUBTASK, Attempt(1), Dtype::U1, Layout::Bytes, 1).unwrap();
    writer.append(b"abc").unwrap();
    writer.finish().unwrap();
    std::fs::write(&fifo, "\n").unwrap();
    let reported = job.wait_for(|m| match m {
        FromStarter::Ended(EndReport { outcome, progress_cells, result, .. }) => {
            Some((*outcome, *progress_cells, *result))
        }
        _ => None,
    });
    let ResultMeta { len, .. } = reported.2.unwrap();
    assert_eq!((reported.0, reported.1, len), (Outcome::Exited(0), 9, 3));
}

#[test]
fn stop_requests_a_checkpoint() {
    let mut job = StarterHarness::shell();
    job.launch(shell_launch(SUBTASK.0, "trap 'echo told' TERM; echo ready; while :; do sleep 0.01; done"));
    assert_eq!(job.next_stdout(), "ready\n");
    let path = PathBuf::from(format!("/proc/{}/fd/5", job.starter.pid));
    let slot = dc_spool::progress::ProgressSlot::open(&path, dc_model::Rank(1), SUBTASK, Attempt(1)).unwrap();
    assert!(!slot.is_checkpoint_requested());
    job.stop(SUBTASK.0, 1, 15);
    assert_eq!(job.next_stdout(), "told\n");
    assert!(slot.is_checkpoint_requested());
}

#[test]
fn stop_during_checkpoint_selection_cancels_the_launch() {
    let mut job = StarterHarness::shell();
    // Large enough that reading it takes longer than handling the next message.
    let data = vec![1; 64 << 20];
    let large = restart_at(1, 1);
    checkpoints(&job).write(SUBTASK, large, &[Region { id: 0, data: &data }]).unwrap();
    job.launch(printing_launch(2, None));
    job.stop(SUBTASK.0, 2, 15);
    assert_eq!(job.wait_for_end_and_stopped(SUBTASK.0), (Outcome::Signalled(15), true));
    job.launch(printing_launch(3, None));
    assert_eq!(started_from(&mut job), Some(large));
    assert_eq!(job.wait_for_end(SUBTASK.0), Outcome::Exited(1));
}
