//! Tests of progress slots between writer and reader, and of files that must not be mapped.

use super::*;
use dc_model::Rank;
use std::os::fd::{AsFd, AsRawFd};
use std::path::PathBuf;

fn path(slots: &ProgressSlots) -> PathBuf {
    format!("/proc/self/fd/{}", slots.as_fd().as_raw_fd()).into()
}

#[test]
fn reported_progress_is_read_back() {
    let slots = ProgressSlots::create(3).unwrap();
    assert_eq!(slots.read(Rank(1)), None);
    let slot = ProgressSlot::open(&path(&slots), Rank(1), SubtaskId(7), Attempt(2)).unwrap();
    slot.report_cells(100);
    slot.report_checkpoint(5);
    slot.report_checkpoint(9);
    let reported = slots.read(Rank(1)).unwrap();
    assert_eq!(
        reported,
        SlotProgress {
            subtask: SubtaskId(7),
            attempt: Attempt(2),
            cells: 100,
            step: 9,
            checkpoints: 2,
            polls_for_checkpoints: false,
            failed_write: None,
        }
    );
    assert_eq!((slots.read(Rank(0)), slots.read(Rank(2)), slots.read(Rank(3))), (None, None, None));
}

#[test]
fn slot_is_reset_only_for_a_new_attempt() {
    let slots = ProgressSlots::create(1).unwrap();
    let open = |attempt| ProgressSlot::open(&path(&slots), Rank(0), SubtaskId(0), Attempt(attempt)).unwrap();
    open(1).report_cells(10);
    open(1).report_checkpoint(4);
    let reported = slots.read(Rank(0)).unwrap();
    assert_eq!((reported.cells, reported.step, reported.checkpoints), (10, 4, 1));
    open(2);
    let reported = slots.read(Rank(0)).unwrap();
    assert_eq!(
        (reported.attempt, reported.cells, reported.step, reported.checkpoints),
        (Attempt(2), 0, 0, 0)
    );
}

#[test]
fn checkpoint_request_reaches_only_its_attempt() {
    let slots = ProgressSlots::create(1).unwrap();
    let one = ProgressSlot::open(&path(&slots), Rank(0), SubtaskId(3), Attempt(1)).unwrap();
    assert!(!one.is_checkpoint_requested());
    slots.request_checkpoint(Rank(0), SubtaskId(3), Attempt(1));
    slots.request_checkpoint(Rank(9), SubtaskId(3), Attempt(1));
    assert!(one.is_checkpoint_requested());
    one.clear_checkpoint_request();
    assert!(!one.is_checkpoint_requested(), "a request is answered once");
    slots.request_checkpoint(Rank(0), SubtaskId(3), Attempt(1));
    assert!(one.is_checkpoint_requested(), "and so is the next one");
    let two = ProgressSlot::open(&path(&slots), Rank(0), SubtaskId(3), Attempt(2)).unwrap();
    assert!(!two.is_checkpoint_requested());
}

#[test]
fn progress_file_works_through_a_passed_descriptor() {
    let slots = ProgressSlots::create(2).unwrap();
    let other = ProgressSlots::from_fd(slots.as_fd().try_clone_to_owned().unwrap(), 2).unwrap();
    ProgressSlot::open(&path(&slots), Rank(1), SubtaskId(1), Attempt(1)).unwrap().report_cells(3);
    assert_eq!(other.read(Rank(1)), slots.read(Rank(1)));
    assert!(ProgressSlots::from_fd(slots.as_fd().try_clone_to_owned().unwrap(), 3).is_err());
}

#[test]
fn a_file_that_could_shrink_is_not_mapped() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("slots");
    std::fs::write(&file, [0; PROGRESS_SLOT_BYTES]).unwrap();
    assert!(ProgressSlot::open(&file, Rank(0), SubtaskId(0), Attempt(1)).is_err());
    let slots = ProgressSlots::create(1).unwrap();
    assert!(ProgressSlot::open(&path(&slots), Rank(1), SubtaskId(0), Attempt(1)).is_err(), "no such slot");
    assert!(ProgressSlot::open(&path(&slots), Rank(u32::MAX), SubtaskId(0), Attempt(1)).is_err());
    let sealed = std::fs::File::open(path(&slots)).unwrap();
    assert!(sealed.set_len(0).is_err());
}

#[test]
fn no_reader_sees_one_attempts_numbers_under_another() {
    let slots = ProgressSlots::create(1).unwrap();
    let path = path(&slots);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for attempt in 1..=2000 {
                let slot = ProgressSlot::open(&path, Rank(0), SubtaskId(0), Attempt(attempt)).unwrap();
                slot.report_cells(u64::from(attempt));
                slot.report_checkpoint(u64::from(attempt));
            }
        });
        while !writer.is_finished() {
            if let Some(reported) = slots.read(Rank(0)) {
                let own = u64::from(reported.attempt.0);
                assert!(reported.cells == 0 || reported.cells == own, "{reported:?}");
                assert!(reported.step == 0 || reported.step == own, "{reported:?}");
            }
        }
    });
}

#[test]
fn unmapped_reader_sees_reported_progress() {
    let slots = ProgressSlots::create(3).unwrap();
    let reader = ProgressFileReader::new(slots.as_fd().try_clone_to_owned().unwrap()).unwrap();
    assert_eq!(reader.read(Rank(1)), None);
    let slot = ProgressSlot::open(&path(&slots), Rank(1), SubtaskId(7), Attempt(2)).unwrap();
    slot.report_cells(1 << 40 | 5);
    slot.report_checkpoint(9);
    assert_eq!(reader.read(Rank(1)), slots.read(Rank(1)));
    assert_eq!(reader.read(Rank(1)).unwrap().cells, 1 << 40 | 5);
    assert_eq!((reader.read(Rank(0)), reader.read(Rank(3)), reader.read(Rank(u32::MAX))), (None, None, None));
    let plain = tempfile::tempfile().unwrap();
    assert!(ProgressFileReader::new(plain.into()).is_err(), "only memory files are read");
    let (pipe, _end) = nix::unistd::pipe().unwrap();
    assert!(ProgressFileReader::new(pipe).is_err());
}

#[test]
fn work_is_sampled_at_the_last_poll() {
    let (slots, rank, attempt) = (ProgressSlots::create(1).unwrap(), Rank(0), Attempt(1));
    let slot = ProgressSlot::open(&path(&slots), rank, SubtaskId(0), attempt).unwrap();
    let clock = WorkClock::open(&path(&slots), rank, attempt).unwrap();
    // The first time does not fit into a stamp.
    for worked_ns in [1 << 50, 1 << 30] {
        clock.stop(worked_ns);
        let before_ns = monotonic_ns();
        slot.report_polling();
        let after_ns = monotonic_ns();
        clock.stop(worked_ns + 3_000_000_000);
        let sample = slots.work_sample(rank, attempt).unwrap();
        assert_eq!(sample.worked_ns, worked_ns);
        assert!((before_ns - 100_000..=after_ns).contains(&sample.at_ns));
        assert_eq!(slots.worked_ns_so_far(rank, attempt), Some(worked_ns + 3_000_000_000));
    }
}
