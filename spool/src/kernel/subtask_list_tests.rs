//! A rank of an MPI job with several subtasks: each has its own checkpoints, result, block and progress.

use super::*;
use crate::checkpoint::{Region, RegionMut};
use crate::progress::ProgressSlots;
use crate::result::{Dtype, Layout};
use dc_model::{JobUuid, Rank};
use std::collections::BTreeMap;
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::sync::Arc;

fn kernel(dir: &Path, attempt: &str, list: &str, more: &[(&'static str, &str)]) -> Kernel {
    for name in ["ckpt", "result"] {
        std::fs::create_dir_all(dir.join(name)).unwrap();
    }
    let file = dir.join("list");
    std::fs::write(&file, list).unwrap();
    let job = JobUuid([5; 16]).to_string();
    let mut vars = vec![
        ("DC_JOB_UUID", job.as_str()),
        ("DC_SPOOL", dir.to_str().unwrap()),
        ("DC_SUBTASK", "4"),
        ("DC_ATTEMPT", attempt),
        ("DC_BLOCK", "0 0 2 2"),
        ("DC_MERGE", "grid"),
        ("DC_SUBTASK_FILE", file.to_str().unwrap()),
    ];
    vars.extend_from_slice(more);
    let get = |name| vars.iter().find(|(known, _)| *known == name).map(|(_, value)| OsString::from(value));
    Kernel::new(KernelEnv::read(get).unwrap(), Arc::new(dc_sys::files::RealDisk))
}

#[test]
fn each_subtask_has_its_own_files() {
    let outer = tempfile::tempdir().unwrap();
    let dir = outer.path().join("a\\b\tc");
    let mut first = kernel(&dir, "1", "4\t4\t0 0 2 2\t-\tword\n7\t3\t2 0 5 1\t-\n", &[]);
    assert_eq!((first.subtasks(), first.subtask()), (Ok(2), SubtaskId(4)));
    for (index, subtask, cells) in [(1, 7, 3), (0, 4, 4), (1, 7, 3)] {
        first.select(index).unwrap();
        assert_eq!((first.subtask(), first.cells()), (SubtaskId(subtask), Ok(Some(cells))));
        assert_eq!(first.restore(&mut []), Ok(None));
    }
    assert_eq!(first.block(), Some(GridBlock { x0: 2, y0: 0, x1: 5, y1: 1 }));
    assert_eq!(first.select(2), Err(KernelError::NoSuchSubtask { index: 2, count: 2 }));
    assert_eq!(first.subtask(), SubtaskId(7), "the selection stays");
    for index in [0, 1] {
        first.select(index).unwrap();
        first.checkpoint(9, &[Region { id: 1, data: &[index as u8] }]).unwrap();
    }
    // A result must fit the selected subtask's block, not the first one's.
    assert!(first.result(Dtype::U1, Layout::Block, 1, &[0; 4]).is_err());
    first.result(Dtype::U1, Layout::Block, 1, &[0; 3]).unwrap();

    let path = |subtask: &str| {
        let path = dir.join("ckpt").join(subtask).join("a000001-s00000000000000000009.ckpt");
        path.to_str().unwrap().replace('\\', "\\\\").replace('\t', "\\t")
    };
    let list = format!("4\t4\t0 0 2 2\t{}\n7\t3\t2 0 5 1\t{}\n", path("00000004"), path("00000007"));
    let mut second = kernel(&dir, "2", &list, &[]);
    for index in [1, 0] {
        second.select(index).unwrap();
        let mut data = [9];
        assert_eq!(second.restore(&mut [RegionMut { id: 1, data: &mut data }]), Ok(Some(9)));
        assert_eq!(u32::from(data[0]), index);
    }
}

#[test]
fn single_subtask_is_selected_only_by_index_zero() {
    let dir = tempfile::tempdir().unwrap();
    let mut kernel = kernel(dir.path(), "1", "", &[]);
    kernel.env.subtask_file = None;
    assert_eq!((kernel.subtasks(), kernel.select(0)), (Ok(1), Ok(())));
    let error = kernel.select(1).unwrap_err().to_string();
    assert_eq!(error, "this rank has no subtask of index 1: it has 1, counted from 0");
}

#[test]
fn damaged_subtask_list_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    for list in
        ["", "x", "1\t2", "1\t2\t-", "1\t2\t0 0 0 0\t-", "1\t2\t-\t\\x", "1\t2\t-\t\\", "1\t2\t-\t-\n\n"]
    {
        let mut kernel = kernel(dir.path(), "1", list, &[]);
        let error = kernel.select(0).unwrap_err().to_string();
        assert!(error.contains("is damaged in line "), "{list:?}: {error}");
        assert!(kernel.subtasks().is_err());
    }
}

#[test]
fn progress_slot_rotates_through_the_subtasks() {
    let dir = tempfile::tempdir().unwrap();
    let slots = ProgressSlots::create(1).unwrap();
    let path = format!("/proc/self/fd/{}", slots.as_fd().as_raw_fd());
    let list = "4\t9\t-\t-\n7\t9\t-\t-\n8\t9\t-\t-\n";
    let mut kernel = kernel(dir.path(), "1", list, &[("DC_PROGRESS", &path)]);
    let mut shown = BTreeMap::new();
    for step in 1..=9 {
        for index in 0..3 {
            kernel.select(index).unwrap();
            kernel.progress(step + 10 * u64::from(index));
        }
        // A read after each step sees a different subtask.
        let reported = slots.read(Rank(0)).unwrap();
        shown.insert(reported.subtask.0, reported.cells);
    }
    assert_eq!(shown.into_iter().collect::<Vec<_>>(), [(4, 7), (7, 18), (8, 29)]);
    slots.request_checkpoint(Rank(0), SubtaskId(4), dc_model::Attempt(1));
    assert!(kernel.checkpoint_due(), "dc asks for it by the rank's first subtask");
}
