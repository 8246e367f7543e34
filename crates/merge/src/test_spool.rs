//! A spool with results, for the tests of the merges; on a disk that skips syncs.

use crate::{Dtype, Layout, MergeError, MergePart};
use dc_model::{Attempt, GridBlock, JobUuid, SubtaskId};
use dc_spool::layout;
use dc_spool::result::ResultStore;
use dc_sys::fakes::{DiskFault, FailingDisk};
use dc_sys::files::{AtomicFile, DiskIo, OpenDir};
use nix::errno::Errno;
use std::ffi::OsString;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Debug)]
struct NoSyncDisk;

impl DiskIo for NoSyncDisk {
    fn sync_data(&self, _: BorrowedFd<'_>) -> nix::Result<()> {
        Ok(())
    }
    fn sync_dir(&self, _: BorrowedFd<'_>) -> nix::Result<()> {
        Ok(())
    }
}

pub(crate) const RESULT_ATTEMPT: Attempt = Attempt(2);

/// A spool and, beside it, a directory for the merged file.
#[derive(Debug)]
pub(crate) struct TestSpool {
    root: tempfile::TempDir,
    pub(crate) results: ResultStore,
}

impl TestSpool {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        for name in ["spool", "out"] {
            std::fs::create_dir(root.path().join(name)).unwrap();
        }
        let dir = OpenDir::open_on(Arc::new(NoSyncDisk), &root.path().join("spool")).unwrap();
        dir.create_subdir(layout::RESULT_DIR, layout::DIR_MODE).unwrap();
        let results = ResultStore::open(&dir, JobUuid([7; 16])).unwrap();
        Self { root, results }
    }

    /// Writes the result of a subtask's second attempt, and returns the part that describes it.
    pub(crate) fn add_result(
        &self,
        subtask: u32,
        block: Option<GridBlock>,
        (dtype, layout, values_per_cell): (Dtype, Layout, u32),
        payload: &[u8],
    ) -> MergePart {
        let subtask = SubtaskId(subtask);
        let mut writer =
            self.results.writer(subtask, RESULT_ATTEMPT, dtype, layout, values_per_cell).unwrap();
        writer.append(payload).unwrap();
        writer.finish().unwrap();
        let meta = self.results.meta(subtask, RESULT_ATTEMPT).unwrap().unwrap();
        MergePart { values: None, subtask, name: None, block, committed: Some((RESULT_ATTEMPT, meta)) }
    }

    /// Opens this spool's results through another disk.
    pub(crate) fn results_on(&self, disk: Arc<dyn DiskIo>) -> Result<ResultStore, dc_sys::files::FileError> {
        ResultStore::open(&OpenDir::open_on(disk, &self.root.path().join("spool"))?, JobUuid([7; 16]))
    }

    pub(crate) fn result_path(&self, subtask: u32) -> PathBuf {
        self.root
            .path()
            .join("spool")
            .join(layout::RESULT_DIR)
            .join(layout::result(SubtaskId(subtask), RESULT_ATTEMPT))
    }

    /// Flips a bit of the last byte of a result's file: its payload.
    pub(crate) fn damage_result(&self, subtask: u32) {
        let path = self.result_path(subtask);
        let mut bytes = std::fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
    }

    pub(crate) fn merged_file_path(&self) -> PathBuf {
        self.root.path().join("out/merged")
    }

    pub(crate) fn new_target_file(&self) -> AtomicFile {
        AtomicFile::for_target_on(Arc::new(NoSyncDisk), &self.merged_file_path()).unwrap()
    }

    /// Names in the directory of the merged file.
    pub(crate) fn output_file_names(&self) -> Vec<OsString> {
        let entries = std::fs::read_dir(self.root.path().join("out")).unwrap();
        entries.map(|e| e.unwrap().file_name()).collect()
    }
}

/// Makes every read of a result fail in turn, and checks that the merged file is right or the old one stays.
pub(crate) fn fail_every_read(
    what: &str,
    make: impl Fn() -> (TestSpool, Vec<MergePart>),
    merge: impl Fn(AtomicFile, &[MergePart], &ResultStore) -> Result<(), MergeError>,
) {
    let (mut injected, mut reported) = (0, 0);
    let eio = DiskFault::Error(Errno::EIO);
    for fault in
        [eio, DiskFault::Error(Errno::EMFILE), DiskFault::ShortIo, DiskFault::EarlyEof, DiskFault::BitFlip]
    {
        for persistent in [false, true] {
            for n in 0.. {
                let (spool, parts) = make();
                merge(spool.new_target_file(), &parts, &spool.results).unwrap();
                let expected = std::fs::read(spool.merged_file_path()).unwrap();
                std::fs::write(spool.merged_file_path(), "old").unwrap();
                let disk = Arc::new(FailingDisk::failing_reads(n, fault, persistent));
                let merged = spool.results_on(disk.clone()).map_err(MergeError::from);
                let merged = merged.and_then(|results| merge(spool.new_target_file(), &parts, &results));
                let left = std::fs::read(spool.merged_file_path()).unwrap();
                assert_eq!(spool.output_file_names(), ["merged"], "call {n}, {fault:?}");
                match &merged {
                    Ok(()) => assert_eq!(left, expected, "call {n}, {fault:?}"),
                    Err(error) => assert_eq!(left, b"old", "call {n}, {fault:?}: {error}"),
                }
                if disk.calls().len() <= n {
                    assert!(merged.is_ok());
                    break;
                }
                injected += 1;
                reported += u32::from(merged.is_err());
            }
        }
    }
    assert!(reported > injected / 2, "{reported} of {injected} were reported");
    println!("trust: reads made to fail, {what}: {injected} calls");
}
