//! A spool with results, for the tests of the merges; on a disk that skips syncs.

use crate::{Dtype, Layout, MergeError, Part};
use dc_model::{Attempt, Block, JobUuid, SubtaskId};
use dc_spool::layout;
use dc_spool::result::Results;
use dc_sys::fakes::{FailingDisk, Fault};
use dc_sys::files::{Dir, Disk, NewFile};
use nix::errno::Errno;
use std::ffi::OsString;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Debug)]
struct NoSync;

impl Disk for NoSync {
    fn sync_data(&self, _: BorrowedFd<'_>) -> nix::Result<()> {
        Ok(())
    }
    fn sync_dir(&self, _: BorrowedFd<'_>) -> nix::Result<()> {
        Ok(())
    }
}

pub(crate) const ATTEMPT: Attempt = Attempt(2);

/// A spool and, beside it, a directory for the merged file.
#[derive(Debug)]
pub(crate) struct TestSpool {
    root: tempfile::TempDir,
    pub(crate) results: Results,
}

impl TestSpool {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        for name in ["spool", "out"] {
            std::fs::create_dir(root.path().join(name)).unwrap();
        }
        let dir = Dir::open_on(Arc::new(NoSync), &root.path().join("spool")).unwrap();
        dir.make_subdir(layout::RESULT, layout::DIR_MODE).unwrap();
        let results = Results::open(&dir, JobUuid([7; 16])).unwrap();
        Self { root, results }
    }

    /// Writes the result of a subtask's second attempt, and returns the part that describes it.
    pub(crate) fn add(
        &self,
        subtask: u32,
        block: Option<Block>,
        (dtype, layout, values_per_cell): (Dtype, Layout, u32),
        payload: &[u8],
    ) -> Part {
        let subtask = SubtaskId(subtask);
        let mut writer = self.results.writer(subtask, ATTEMPT, dtype, layout, values_per_cell).unwrap();
        writer.append(payload).unwrap();
        writer.finish().unwrap();
        let meta = self.results.meta(subtask, ATTEMPT).unwrap().unwrap();
        Part { subtask, name: None, block, committed: Some((ATTEMPT, meta)) }
    }

    /// Opens this spool's results through another disk.
    pub(crate) fn results_on(&self, disk: Arc<dyn Disk>) -> Result<Results, dc_sys::files::FileError> {
        Results::open(&Dir::open_on(disk, &self.root.path().join("spool"))?, JobUuid([7; 16]))
    }

    pub(crate) fn result_path(&self, subtask: u32) -> PathBuf {
        self.root.path().join("spool").join(layout::RESULT).join(layout::result(SubtaskId(subtask), ATTEMPT))
    }

    /// Flips a bit of the last byte of a result's file: its payload.
    pub(crate) fn damage(&self, subtask: u32) {
        let path = self.result_path(subtask);
        let mut bytes = std::fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
    }

    pub(crate) fn target(&self) -> PathBuf {
        self.root.path().join("out/merged")
    }

    pub(crate) fn begin(&self) -> NewFile {
        NewFile::at_target_on(Arc::new(NoSync), &self.target()).unwrap()
    }

    /// Names in the directory of the merged file.
    pub(crate) fn names(&self) -> Vec<OsString> {
        let entries = std::fs::read_dir(self.root.path().join("out")).unwrap();
        entries.map(|e| e.unwrap().file_name()).collect()
    }
}

/// Makes every read of a result fail in turn, and checks that the merged file is right or the old one stays.
pub(crate) fn fail_every_read(
    what: &str,
    make: impl Fn() -> (TestSpool, Vec<Part>),
    merge: impl Fn(NewFile, &[Part], &Results) -> Result<(), MergeError>,
) {
    let (mut met, mut told) = (0, 0);
    let eio = Fault::Error(Errno::EIO);
    for fault in [eio, Fault::Error(Errno::EMFILE), Fault::Short, Fault::End, Fault::Flipped] {
        for persistent in [false, true] {
            for n in 0.. {
                let (spool, parts) = make();
                merge(spool.begin(), &parts, &spool.results).unwrap();
                let expected = std::fs::read(spool.target()).unwrap();
                std::fs::write(spool.target(), "old").unwrap();
                let disk = Arc::new(FailingDisk::reading(n, fault, persistent));
                let merged = spool.results_on(disk.clone()).map_err(MergeError::from);
                let merged = merged.and_then(|results| merge(spool.begin(), &parts, &results));
                let left = std::fs::read(spool.target()).unwrap();
                assert_eq!(spool.names(), ["merged"], "call {n}, {fault:?}");
                match &merged {
                    Ok(()) => assert_eq!(left, expected, "call {n}, {fault:?}"),
                    Err(error) => assert_eq!(left, b"old", "call {n}, {fault:?}: {error}"),
                }
                if disk.calls().len() <= n {
                    assert!(merged.is_ok());
                    break;
                }
                met += 1;
                told += u32::from(merged.is_err());
            }
        }
    }
    assert!(told > met / 2, "{told} of {met} were told");
    println!("trust: reads made to fail, {what}: {met} calls");
}
