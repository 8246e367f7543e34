//! Checkpoints and results, read from files as kernels and the merge do. If the first byte is odd, the file's
//! checksums are corrected first.

use crate::{checksums, scratch};
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_spool::checkpoint::{CheckpointStore, Region, RegionMut};
use dc_spool::layout;
use dc_spool::result::{Dtype, Layout, ResultStore};
use std::io::Read;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const JOB: JobUuid = JobUuid([7; 16]);
const SUBTASK: SubtaskId = SubtaskId(3);
const CHECKPOINT_ID: Restart = Restart { attempt: Attempt(2), step: 120 };
/// The smallest header of both files.
const HEADER_BYTES_MIN: usize = 64;

struct FuzzSpool {
    dir: TempDir,
    checkpoint: PathBuf,
    result: PathBuf,
}

impl FuzzSpool {
    fn new() -> Self {
        let dir = scratch::directory();
        let subtask = dir.path().join(layout::CHECKPOINT_DIR).join(layout::subtask_dir_name(SUBTASK));
        std::fs::create_dir_all(&subtask).expect("a directory can be made");
        let results = dir.path().join(layout::RESULT_DIR);
        std::fs::create_dir(&results).expect("a directory can be made");
        let result = results.join(layout::result(SUBTASK, CHECKPOINT_ID.attempt));
        Self { checkpoint: subtask.join(layout::checkpoint(CHECKPOINT_ID)), result, dir }
    }

    fn checkpoints(&self) -> CheckpointStore {
        CheckpointStore::open(&scratch::open(self.dir.path()), JOB).expect("it is there")
    }

    fn results(&self) -> ResultStore {
        ResultStore::open(&scratch::open(self.dir.path()), JOB).expect("it is there")
    }
}

thread_local! {
    static SPOOL: FuzzSpool = FuzzSpool::new();
}

fn write_input(path: &Path, data: &[u8]) -> Option<Vec<u8>> {
    let (selector, file) = data.split_first()?;
    let mut file = file.to_vec();
    if selector % 2 == 1 {
        checksums::fix_record_file(&mut file);
    }
    std::fs::write(path, &file).expect("a file can be written");
    Some(file)
}

/// Restored regions are the file's bytes in order, and fill its payload.
pub fn checkpoint(data: &[u8]) {
    SPOOL.with(|spool| {
        let Some(file) = write_input(&spool.checkpoint, data) else { return };
        let Ok(checkpoint) = spool.checkpoints().open_verified(SUBTASK, CHECKPOINT_ID) else { return };
        let mut memory: Vec<(u32, Vec<u8>)> = checkpoint
            .regions()
            .iter()
            .map(|entry| (entry.id, vec![0; usize::try_from(entry.bytes).expect("within the file")]))
            .collect();
        let mut regions: Vec<_> = memory.iter_mut().map(|(id, data)| RegionMut { id: *id, data }).collect();
        checkpoint.restore(&mut regions).expect("what was verified can be restored");
        let all: Vec<u8> = memory.iter().flat_map(|(_, data)| data).copied().collect();
        assert!(file.len() >= HEADER_BYTES_MIN && file.ends_with(&all), "the regions are the file's bytes");
        let mut copied = Vec::new();
        checkpoint.copy_to(&mut copied, "memory").expect("what was verified can be copied");
        assert_eq!(copied, all);
    });
}

/// The payload is the end of the file, complete, and a multiple of its type's size.
pub fn result(data: &[u8]) {
    SPOOL.with(|spool| {
        let Some(file) = write_input(&spool.result, data) else { return };
        let results = spool.results();
        let Ok(reader) = results.reader(SUBTASK, CHECKPOINT_ID.attempt) else { return };
        let meta = reader.meta();
        assert_eq!(results.meta(SUBTASK, CHECKPOINT_ID.attempt), Ok(Some(meta)));
        let head = reader.format();
        let bytes = head.values.checked_mul(head.dtype.bytes() as u64);
        assert_eq!(bytes, Some(meta.len), "the values fill the payload");
        assert_eq!(head.cells() * u64::from(head.values_per_cell), head.values);
        let mut payload = Vec::new();
        let streamed = reader.payload().read_to_end(&mut payload);
        assert_eq!(streamed.is_ok(), reader.verify().is_ok(), "both ways to verify agree");
        if streamed.is_ok() {
            assert_eq!(crc32c::crc32c(&payload), meta.crc);
            assert!(payload.len() as u64 == meta.len && file.ends_with(&payload));
        }
    });
}

fn seeds_with_and_without_crc_fix(file: &[u8]) -> Vec<Vec<u8>> {
    [0u8, 1].map(|selector| [&[selector], file].concat()).to_vec()
}

pub fn checkpoints() -> Vec<Vec<u8>> {
    let spool = FuzzSpool::new();
    let lists: [&[(u32, &[u8])]; 3] = [&[(1, b"memory of a kernel"), (9, b"")], &[], &[(0, &[1; 200])]];
    lists
        .iter()
        .flat_map(|list| {
            let regions: Vec<_> = list.iter().map(|(id, data)| Region { id: *id, data }).collect();
            spool.checkpoints().write(SUBTASK, CHECKPOINT_ID, &regions).expect("it can be written");
            seeds_with_and_without_crc_fix(&std::fs::read(&spool.checkpoint).expect("it can be read"))
        })
        .collect()
}

pub fn results() -> Vec<Vec<u8>> {
    let spool = FuzzSpool::new();
    [(Dtype::U1, Layout::Bytes, 1), (Dtype::F8, Layout::Effective, 2)]
        .iter()
        .flat_map(|(dtype, layout, values)| {
            let writer = spool.results().writer(SUBTASK, CHECKPOINT_ID.attempt, *dtype, *layout, *values);
            let mut writer = writer.expect("it can be begun");
            writer.append(&[5; 32]).expect("it can be written");
            writer.finish().expect("it can be written");
            seeds_with_and_without_crc_fix(&std::fs::read(&spool.result).expect("it can be read"))
        })
        .collect()
}
