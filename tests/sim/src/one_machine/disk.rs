//! The journal of a simulated job: a list in memory, and optionally a real one in a directory, torn at every crash as
//! by a power cut. Everything synced must be read back, and nothing that was never written.

use dc_model::{JobUuid, Record};
use dc_spool::journal::{JournalWriter, SegmentEnd, read_whole_journal};
use dc_sys::files::OpenDir;
use dcsched::sim::SimRng;
use std::fs::OpenOptions;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

const SIMULATED_JOB_UUID: JobUuid = JobUuid(*b"a simulated job!");

/// The journal of a simulated job: the records written, of which the first `durable` are certainly on disk.
#[derive(Debug)]
pub struct JobSimJournal {
    log: Vec<Record>,
    durable: usize,
    real: Option<OnDiskJournal>,
}

#[derive(Debug)]
struct OnDiskJournal {
    path: PathBuf,
    dir: OpenDir,
    epoch: u32,
    writer: JournalWriter,
}

/// The unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;

type JobSimJournalError = Box<dyn std::error::Error>;

impl JobSimJournal {
    /// Creates an empty journal, and a real one in `directory`, which must be empty.
    pub fn new(directory: Option<&Path>) -> Result<Self, JobSimJournalError> {
        let real = match directory {
            Some(path) => {
                let dir = OpenDir::open(path)?;
                let writer = JournalWriter::create(&dir, SIMULATED_JOB_UUID, 1, SegmentEnd::default())?;
                Some(OnDiskJournal { path: path.to_owned(), dir, epoch: 1, writer })
            }
            None => None,
        };
        Ok(Self { log: Vec::new(), durable: 0, real })
    }

    #[must_use]
    pub fn log(&self) -> &[Record] {
        &self.log
    }

    /// The number of records on disk.
    #[must_use]
    pub fn durable_record_count(&self) -> usize {
        self.durable
    }

    pub fn append(&mut self, record: Record) {
        self.log.push(record);
    }

    /// Completes a sync. Returns the records that became durable.
    pub fn on_synced(&mut self, upto: usize) -> Result<&[Record], JobSimJournalError> {
        let from = self.durable;
        if let Some(real) = &mut self.real {
            real.sync(from, &self.log[from..upto])?;
        }
        self.durable = upto;
        Ok(&self.log[from..upto])
    }

    /// Marks the records read back after a crash as durable, and returns those that were not before. They are synced
    /// before anything builds on them.
    pub fn on_read_back(&mut self) -> &[Record] {
        let from = std::mem::replace(&mut self.durable, self.log.len());
        &self.log[from..]
    }

    /// Simulates a crash of the writer: synced records stay, and a random prefix of the unsynced ones. `lost` synced
    /// records are dropped too, as an injected bug.
    ///
    /// # Errors
    /// If the real journal is not read back as a prefix that holds all synced records.
    pub fn on_crash(&mut self, random: &mut SimRng, lost: usize) -> Result<(), JobSimJournalError> {
        let unsynced = (self.log.len() - self.durable) as u64;
        let mut surviving = self.durable + random.below(unsynced + 1) as usize;
        if let Some(real) = &mut self.real {
            let written = self.log[self.durable..].to_vec();
            let found = real.tear_and_read(random, self.durable, &written)?;
            if found.len() < self.durable || found[..] != self.log[..found.len()] {
                return Err(format!("{} records came back of {} synced", found.len(), self.durable).into());
            }
            surviving = found.len();
        }
        if lost > 0 {
            surviving = self.durable.saturating_sub(lost);
        }
        self.log.truncate(surviving);
        self.durable = self.durable.min(surviving);
        Ok(())
    }
}

impl OnDiskJournal {
    fn sync(&mut self, from: usize, records: &[Record]) -> Result<(), JobSimJournalError> {
        let numbered: Vec<_> = (from as u64 + 1..).zip(records.iter().cloned()).collect();
        self.writer.append(&numbered)?;
        self.writer.sync()?;
        Ok(())
    }

    /// Simulates a torn write in the real journal: writes the unsynced records, damages exactly those bytes, reads the
    /// whole journal back, and opens the next epoch.
    fn tear_and_read(
        &mut self,
        random: &mut SimRng,
        durable: usize,
        written: &[Record],
    ) -> Result<Vec<Record>, JobSimJournalError> {
        let path = self.path.join(format!("journal.{:06}", self.epoch));
        let before = std::fs::read(&path)?;
        self.sync(durable, written)?;
        let after = std::fs::read(&path)?;
        let differs = |at: &usize| before.get(*at) != after.get(*at);
        if let (Some(start), Some(end)) =
            ((0..after.len()).find(differs), (0..after.len()).rfind(|at| differs(at)))
        {
            tear_write(random, &path, start as u64, end as u64 + 1)?;
        }
        let replay = read_whole_journal(&self.dir, SIMULATED_JOB_UUID)?;
        self.epoch = replay.epoch + 1;
        self.writer = JournalWriter::create(&self.dir, SIMULATED_JOB_UUID, self.epoch, replay.end)?;
        Ok(replay.records.into_iter().map(|(_, record)| record).collect())
    }
}

/// Damages the bytes from `start` to `end`, as an interrupted write may leave them.
fn tear_write(random: &mut SimRng, path: &Path, start: u64, end: u64) -> std::io::Result<()> {
    let mut file = OpenOptions::new().read(true).write(true).open(path)?;
    let (at, how) = (random.between(start, end), random.below(5));
    // Disks write whole sectors: old contents come back from a sector's start. So no header is half valid and
    // half garbage, which might look like that of a newer dc.
    let at = if how == 3 { start.max(at - at % SECTOR_BYTES) } else { at };
    let mut rest = Vec::new();
    file.seek(SeekFrom::Start(at))?;
    Read::by_ref(&mut file).take(end - at).read_to_end(&mut rest)?;
    match how {
        0 => return Ok(()), // It all reached the disk.
        1 => return file.set_len(at),
        2 => rest.fill(0),
        3 => rest.iter_mut().for_each(|byte| *byte = random.next_u64() as u8),
        _ => {
            // One sector of the write did not arrive, though later ones did.
            let hole = rest.len().min(SECTOR_BYTES as usize);
            rest[..hole].fill(0);
        }
    }
    file.seek(SeekFrom::Start(at))?;
    file.write_all(&rest)
}
