//! Makes each read call of each spool operation fail in turn, once and permanently. Each operation must return the
//! right data or an error, change nothing on disk, and never remove a good checkpoint because it could not be read.

use crate::checkpoint::{CheckpointStore, Region, RegionMut};
use crate::job::tests::small_record as sample;
use crate::journal::samples;
use crate::layout;
use crate::result::{Dtype, Layout, ResultStore};
use crate::spool::Spool;
use dc_model::job::JobRecord;
use dc_model::{Attempt, Record, Restart, SubtaskId};
use dc_sys::fakes::{DiskFault, FailingDisk};
use dc_sys::files::OpenDir;
use nix::errno::Errno;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const SUBTASK: SubtaskId = SubtaskId(0);
const EIO: DiskFault = DiskFault::Error(Errno::EIO);
const FAULTS: [DiskFault; 5] = [
    EIO,
    DiskFault::Error(Errno::EMFILE),
    DiskFault::Error(Errno::ENOMEM),
    DiskFault::ShortIo,
    DiskFault::EarlyEof,
];

/// A job with two epochs, five checkpoints, of which the second newest is damaged, and a result.
struct SampleSpool {
    root: tempfile::TempDir,
    job: JobRecord,
    records: Vec<(u64, Record)>,
}

fn restart_at(step: u64) -> Restart {
    Restart { attempt: Attempt(1), step }
}

fn memory(step: u64) -> Vec<u8> {
    vec![step as u8; 1000]
}

impl SampleSpool {
    fn new() -> Self {
        // In memory if possible: a job is created anew for each fault.
        let root = dc_test_support::tempdir_in_memory();
        let path = root.path().join("job");
        let job = sample();
        let records: Vec<_> = (1..).zip(samples::sample_records()).collect();
        let (first, second) = records.split_at(records.len() / 2);
        let (spool, mut writer) = Spool::create(&path, &job).unwrap();
        writer.append(first).unwrap();
        writer.sync().unwrap();
        drop((writer, spool));
        let resumed = Spool::resume(&path).unwrap();
        let mut writer = resumed.spool.start_next_epoch(&resumed.replay).unwrap();
        for batch in second.chunks(3) {
            writer.append(batch).unwrap();
            writer.sync().unwrap();
        }
        let checkpoints = CheckpointStore::open(resumed.spool.dir(), job.uuid).unwrap();
        for step in 1..=5 {
            checkpoints.write(SUBTASK, restart_at(step), &[Region { id: 1, data: &memory(step) }]).unwrap();
        }
        let results = ResultStore::open(resumed.spool.dir(), job.uuid).unwrap();
        let mut result = results.writer(SUBTASK, Attempt(1), Dtype::U1, Layout::Bytes, 1).unwrap();
        result.append(b"the result").unwrap();
        result.finish().unwrap();
        let sample = Self { root, job, records };
        let damaged = sample.checkpoint(4);
        let mut bytes = std::fs::read(&damaged).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(damaged, bytes).unwrap();
        sample
    }

    fn path(&self) -> PathBuf {
        self.root.path().join("job")
    }

    fn checkpoint(&self, step: u64) -> PathBuf {
        let dir = self.path().join(layout::CHECKPOINT_DIR).join(layout::subtask_dir_name(SUBTASK));
        dir.join(layout::checkpoint(restart_at(step)))
    }

    /// The contents of all files except the lock file, which names its last holder.
    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        fn walk(dir: &Path, all: &mut BTreeMap<PathBuf, Vec<u8>>) {
            for entry in std::fs::read_dir(dir).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    walk(&path, all);
                } else if !path.ends_with(layout::LOCK_FILE) {
                    all.insert(path.clone(), std::fs::read(&path).unwrap());
                }
            }
        }
        let mut all = BTreeMap::new();
        walk(&self.path(), &mut all);
        all
    }
}

/// Runs `act` with a fault at read 0, 1, 2 … until a run hits none. `act` returns whether it succeeded, and panics on a
/// wrong result. `is_read_only`: nothing on disk changes, so one sample serves all runs.
fn with_every_fault(
    what: &str,
    faults: &[DiskFault],
    is_read_only: bool,
    act: impl Fn(&SampleSpool, Arc<FailingDisk>) -> bool,
) {
    let mut sample = SampleSpool::new();
    let before = sample.files();
    let (mut faults_hit, mut failed) = (0, 0);
    for fault in faults {
        for persistent in [false, true] {
            for n in 0.. {
                assert!(n < 1000, "the calls end");
                let disk = Arc::new(FailingDisk::failing_reads(n, *fault, persistent));
                let succeeded = act(&sample, Arc::clone(&disk));
                if is_read_only {
                    assert_eq!(sample.files(), before, "{what}: call {n}, {fault:?}");
                } else {
                    sample = SampleSpool::new();
                }
                if disk.calls().len() <= n {
                    assert!(succeeded, "{what}: without a fault");
                    break;
                }
                faults_hit += 1;
                failed += u32::from(!succeeded);
                assert!(
                    succeeded || *fault != DiskFault::ShortIo,
                    "{what}: call {n}: a short read is gone on with"
                );
            }
        }
    }
    println!("trust: reads made to fail, {what}: {faults_hit} calls");
    println!("{what}: {failed} of {faults_hit} ended with an error, all others with the right data");
    assert!(faults_hit > 0 && failed > 0, "{what}: {faults_hit} faults were met, {failed} reported");
}

#[test]
fn resume_returns_the_exact_job_or_fails() {
    with_every_fault("resume", &FAULTS, true, |sample, disk| match Spool::resume_on(disk, &sample.path()) {
        Ok(resumed) => {
            assert_eq!(resumed.job, sample.job);
            assert_eq!(resumed.replay.records, sample.records);
            true
        }
        Err(_) => false,
    });
}

#[test]
fn next_epoch_loses_no_record_or_checkpoint() {
    with_every_fault("next epoch", &FAULTS, false, |sample, disk| {
        let good: Vec<_> = (1..=5).map(|step| std::fs::read(sample.checkpoint(step)).unwrap()).collect();
        let succeeded = Spool::resume_on(disk, &sample.path())
            .is_ok_and(|resumed| resumed.spool.start_next_epoch(&resumed.replay).is_ok());
        let again = Spool::resume(&sample.path()).unwrap();
        assert_eq!(again.replay.records, sample.records);
        for (step, good) in (1..=5).zip(good) {
            assert_eq!(std::fs::read(sample.checkpoint(step)).unwrap(), good);
        }
        succeeded
    });
}

#[test]
fn choosing_returns_only_valid_checkpoints_and_changes_none() {
    let faults = [&FAULTS[..], &[DiskFault::BitFlip]].concat();
    with_every_fault("choose", &faults, true, |sample, disk| {
        let choose = || {
            let spool = OpenDir::open_on(disk, &sample.path()).ok()?;
            let checkpoints = CheckpointStore::open(&spool, sample.job.uuid).ok()?;
            checkpoints.newest_valid(SUBTASK, None, Attempt(2)).ok()
        };
        let Some(choice) = choose() else { return false };
        let found: Vec<u64> =
            [&choice.from, &choice.older].into_iter().flatten().map(|f| f.restart.step).collect();
        assert!(found.iter().all(|step| [1, 2, 3, 5].contains(step)), "{found:?}");
        assert!(found.is_sorted_by(|newer, older| newer > older), "{found:?}");
        let newest = found.first().copied().unwrap_or(0);
        let newer = [5, 4, 3, 2, 1].iter().filter(|step| **step > newest).count();
        assert!(choice.skipped.len() >= newer.min(1), "what is passed over is reported: {choice:?}");
        found == [5, 3]
    });
}

#[test]
fn restore_returns_the_exact_checkpoint_or_fails() {
    let faults = [&FAULTS[..], &[DiskFault::BitFlip]].concat();
    with_every_fault("restore", &faults, true, |sample, disk| {
        let mut data = vec![0; 1000];
        let restore = || {
            let spool = OpenDir::open_on(disk, &sample.path()).ok()?;
            let checkpoint = CheckpointStore::open(&spool, sample.job.uuid)
                .ok()?
                .open_verified(SUBTASK, restart_at(5))
                .ok()?;
            checkpoint.restore(&mut [RegionMut { id: 1, data: &mut data }]).ok()
        };
        let succeeded = restore().is_some();
        assert!(!succeeded || data == memory(5));
        succeeded
    });
}

#[test]
fn prune_keeps_the_newest_valid_checkpoints() {
    let faults = [&FAULTS[..], &[DiskFault::BitFlip]].concat();
    for (keep, good) in [(1, &[5][..]), (2, &[5, 3])] {
        with_every_fault(&format!("prune to {keep}"), &faults, false, |sample, disk| {
            let prune = || {
                let spool = OpenDir::open_on(disk, &sample.path()).ok()?;
                CheckpointStore::open(&spool, sample.job.uuid).ok()?.prune(SUBTASK, keep, true).ok()
            };
            let pruned = prune();
            for step in good {
                assert!(sample.checkpoint(*step).exists(), "step {step} was removed: {pruned:?}");
            }
            pruned.is_some_and(|pruned| {
                pruned.kept == good.iter().map(|step| restart_at(*step)).collect::<Vec<_>>()
            })
        });
    }
}

#[test]
fn result_read_returns_the_exact_data_or_fails() {
    let faults = [&FAULTS[..], &[DiskFault::BitFlip]].concat();
    with_every_fault("result", &faults, true, |sample, disk| {
        let read = || {
            let spool = OpenDir::open_on(disk, &sample.path()).ok()?;
            let results = ResultStore::open(&spool, sample.job.uuid).ok()?;
            // "No result" is an answer too, and would be a wrong one.
            let meta = results.meta(SUBTASK, Attempt(1)).ok()?;
            assert_eq!(meta.map(|meta| meta.len), Some(10));
            let reader = results.open_verified(SUBTASK, Attempt(1)).ok()?;
            let mut payload = Vec::new();
            reader.payload().read_to_end(&mut payload).ok().map(|_| payload)
        };
        let payload = read();
        assert!(payload.as_ref().is_none_or(|payload| payload == b"the result"));
        payload.is_some()
    });
}

#[test]
fn read_fault_never_causes_removal_of_foreign_files() {
    with_every_fault("remove", &FAULTS, false, |sample, disk| {
        let others = sample.path().join(layout::RESULT_DIR).join("mine");
        std::fs::write(&others, "mine").unwrap();
        let removed =
            Spool::resume_on(disk, &sample.path()).ok().and_then(|resumed| resumed.spool.remove().ok());
        assert_eq!(std::fs::read_to_string(&others).unwrap(), "mine");
        removed.is_some()
    });
}

#[test]
fn job_creation_is_all_or_nothing() {
    let job = sample();
    with_every_fault("create", &FAULTS, false, |sample, disk| {
        let path = sample.root.path().join("new");
        let created = Spool::create_on(disk, &path, &job).is_ok();
        let there = path.join(layout::JOB_FILE).exists();
        assert_eq!(there, created);
        assert!(!created || Spool::resume(&path).unwrap().job == job);
        created
    });
}

/// A single failing read loses no work: it is retried before a checkpoint is skipped.
#[test]
fn transient_read_error_does_not_skip_a_checkpoint() {
    let sample = SampleSpool::new();
    let (mut faults_hit, mut listed) = (0, 0);
    for fault in FAULTS {
        for n in 0.. {
            let disk = Arc::new(FailingDisk::failing_reads(n, fault, false));
            let choose = || {
                let spool = OpenDir::open_on(disk.clone(), &sample.path()).ok()?;
                CheckpointStore::open(&spool, sample.job.uuid)
                    .ok()?
                    .newest_valid(SUBTASK, None, Attempt(2))
                    .ok()
            };
            // If the directory cannot be listed there is an error, and the caller retries.
            let choice = choose();
            if disk.calls().len() <= n {
                break;
            }
            faults_hit += 1;
            listed += u32::from(choice.is_some());
            let from = choice.map(|choice| choice.from.map(|found| found.restart));
            assert!(from.is_none_or(|from| from == Some(restart_at(5))), "{fault:?} at {n}: {from:?}");
        }
    }
    assert!(listed > faults_hit / 2, "{listed} of {faults_hit}");
    println!("trust: reads made to fail once, the newest checkpoint chosen all the same: {listed} calls");
}

/// Checkpoint sets, here of one subtask, are chosen and pruned by the same rules as single checkpoints.
#[test]
fn checkpoint_sets_survive_read_faults() {
    let faults = [&FAULTS[..], &[DiskFault::BitFlip]].concat();
    with_every_fault("choose a set", &faults, true, |sample, disk| {
        let choose = || {
            let spool = OpenDir::open_on(disk, &sample.path()).ok()?;
            CheckpointStore::open(&spool, sample.job.uuid)
                .ok()?
                .newest_checkpoint_sets(&[SUBTASK], None, Attempt(2))
                .ok()
        };
        let Some(choice) = choose() else { return false };
        let found: Vec<u64> = choice.sets.iter().map(|(restart, _)| restart.step).collect();
        assert!(found.iter().all(|step| [1, 2, 3, 5].contains(step)), "{found:?}");
        found == [5, 3, 2, 1]
    });
    with_every_fault("prune sets", &faults, false, |sample, disk| {
        let prune = || {
            let spool = OpenDir::open_on(disk, &sample.path()).ok()?;
            CheckpointStore::open(&spool, sample.job.uuid)
                .ok()?
                .prune_checkpoint_sets(&[SUBTASK], 2, &[])
                .ok()
        };
        let removed = prune();
        assert!(sample.checkpoint(5).exists() && sample.checkpoint(3).exists(), "{removed:?}");
        removed == Some(2)
    });
}
