//! dcgather collects the results of a job in one directory by MPI. One process runs on each node that has
//! results; the one that can access the directory receives them, and compares length and checksum of each
//! with the job's journal.
//!
//! usage: dcgather DIRECTORY JOB, as `dcrun --gather=mpi` starts it. DIRECTORY/wanted lists what is wanted, a line each: subtask,
//! attempt, length and checksum.

use dc_model::{Attempt, JobUuid, ResultMeta, SubtaskId};
use dc_spool::files::Dir;
use dc_spool::result::{Dtype, Layout, Results, Writer};
use mpi::collective::SystemOperation;
use mpi::datatype::Equivalence;
use mpi::topology::SimpleCommunicator;
use mpi::traits::*;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

/// Small enough that a chunk is checksummed while it is still in the cache.
const CHUNK_BYTES: usize = 256 << 10;
/// The owner of a result that no process has.
const NOBODY: i32 = i32::MAX;
/// How many numbers describe a wanted result.
const FIELDS: usize = 4;

#[derive(Clone, Copy)]
struct Wanted {
    subtask: SubtaskId,
    attempt: Attempt,
    meta: ResultMeta,
}

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let job = arguments.get(1).and_then(|job| JobUuid::parse(job.to_str()?));
    let ([directory, _], Some(job), Some(spool)) = (&arguments[..], job, std::env::var_os("DC_SPOOL")) else {
        eprintln!("usage: dcgather DIRECTORY JOB; it is meant to be started by dcrun --gather=mpi");
        return ExitCode::from(2);
    };
    let Some(universe) = mpi::initialize() else {
        eprintln!("dcgather: MPI is initialized already");
        return ExitCode::FAILURE;
    };
    let world = universe.world();
    // The spool directories of all jobs on a node have the same parent.
    let own = Path::new(&spool).with_file_name(job.to_string());
    let gathering =
        Gathering { world: &world, own: open(&own, job), directory: PathBuf::from(directory), job };
    match gathering.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("dcgather: {why}");
            // Otherwise the other processes would wait for this one.
            world.abort(1)
        }
    }
}

fn open(directory: &Path, job: JobUuid) -> Option<Results> {
    Results::open(&Dir::open(directory).ok()?, job).ok()
}

struct Gathering<'a> {
    world: &'a SimpleCommunicator,
    /// The results on this node.
    own: Option<Results>,
    directory: PathBuf,
    job: JobUuid,
}

impl Gathering<'_> {
    fn run(&self) -> Result<(), String> {
        let me = self.world.rank();
        let text = std::fs::read_to_string(self.directory.join("wanted")).ok();
        let mut root = NOBODY;
        let seen = if text.is_some() { me } else { NOBODY };
        self.world.all_reduce_into(&seen, &mut root, SystemOperation::min());
        if root == NOBODY {
            return Err(format!("no node sees {}", self.directory.display()));
        }
        let began = Instant::now();
        let wanted = self.tell_wanted(root, text.filter(|_| me == root))?;
        let heads: Vec<u64> = wanted.iter().map(|one| self.head(one).unwrap_or(0)).collect();
        let has = |head: &u64| if *head > 0 { me } else { NOBODY };
        let owners = self.reduced(&heads.iter().map(has).collect::<Vec<_>>(), SystemOperation::min());
        let heads = self.reduced(&heads, SystemOperation::max());
        if me != root {
            return self.send(&wanted, &owners, root);
        }
        self.receive(&wanted, &heads, &owners)?;
        if let Some(at) = owners.iter().position(|owner| *owner == NOBODY) {
            return Err(format!("no node has the result of subtask {}", wanted[at].subtask));
        }
        let bytes: u64 = wanted.iter().map(|one| one.meta.len).sum();
        println!("{bytes} bytes in {:.6} s", began.elapsed().as_secs_f64());
        Ok(())
    }

    fn reduced<T: Equivalence + Default + Clone>(&self, values: &[T], operation: SystemOperation) -> Vec<T> {
        let mut all = vec![T::default(); values.len()];
        self.world.all_reduce_into(values, &mut all[..], operation);
        all
    }

    fn tell_wanted(&self, root: i32, text: Option<String>) -> Result<Vec<Wanted>, String> {
        let numbers =
            |line: &str| -> Option<Vec<u64>> { line.split(' ').map(|word| word.parse().ok()).collect() };
        let lines = text.iter().flat_map(|text| text.lines());
        let lines: Option<Vec<_>> =
            lines.map(|line| numbers(line).filter(|line| line.len() == FIELDS)).collect();
        let mut all = lines.ok_or("the list of what is wanted cannot be read")?.concat();
        let mut count = all.len() as u64;
        let root = self.world.process_at_rank(root);
        root.broadcast_into(&mut count);
        all.resize(count as usize, 0);
        root.broadcast_into(&mut all[..]);
        let wanted = |one: &[u64]| Wanted {
            subtask: SubtaskId(one[0] as u32),
            attempt: Attempt(one[1] as u32),
            meta: ResultMeta { len: one[2], crc: one[3] as u32 },
        };
        Ok(all.chunks_exact(FIELDS).map(wanted).collect())
    }

    /// The kind of a result as a number above 0, if this node has the result as it was committed.
    fn head(&self, one: &Wanted) -> Option<u64> {
        let reader = self.own.as_ref()?.reader(one.subtask, one.attempt).ok()?;
        let head = reader.head();
        let kind = 1 << 48 | (head.dtype as u64) << 40 | (head.layout as u64) << 32;
        (reader.meta() == one.meta).then_some(kind | u64::from(head.values_per_cell))
    }

    fn send(&self, wanted: &[Wanted], owners: &[i32], root: i32) -> Result<(), String> {
        let root = self.world.process_at_rank(root);
        let mut bytes = vec![0; CHUNK_BYTES];
        for (one, _) in wanted.iter().zip(owners).filter(|(_, owner)| **owner == self.world.rank()) {
            self.read(one, &mut bytes, |piece| {
                root.send(piece);
                Ok(())
            })?;
        }
        Ok(())
    }

    fn read(
        &self,
        one: &Wanted,
        bytes: &mut [u8],
        mut each: impl FnMut(&[u8]) -> Result<(), String>,
    ) -> Result<(), String> {
        let failed =
            |error: &dyn std::fmt::Display| format!("the result of subtask {}: {error}", one.subtask);
        let own = self.own.as_ref().ok_or_else(|| failed(&"it is gone"))?;
        let reader = own.reader(one.subtask, one.attempt).map_err(|error| failed(&error))?;
        let mut at = 0;
        while at < one.meta.len {
            let count = usize::try_from(one.meta.len - at).unwrap_or(usize::MAX).min(bytes.len());
            reader.read_at(at, &mut bytes[..count]).map_err(|error| failed(&error))?;
            each(&bytes[..count])?;
            at += count as u64;
        }
        Ok(())
    }

    fn receive(&self, wanted: &[Wanted], heads: &[u64], owners: &[i32]) -> Result<(), String> {
        let into = open(&self.directory, self.job).ok_or("the directory cannot be opened")?;
        let failed = |one: &Wanted, error: &dyn std::fmt::Display| {
            format!("the result of subtask {}: {error}", one.subtask)
        };
        let begin = |at: usize| -> Result<Writer, String> {
            let (one, head) = (&wanted[at], heads[at]);
            let kind = Dtype::from_number((head >> 40) as u8).zip(Layout::from_number((head >> 32) as u8));
            let (dtype, layout) = kind.ok_or_else(|| failed(one, &"its type is not known"))?;
            into.writer(one.subtask, one.attempt, dtype, layout, head as u32)
                .map_err(|error| failed(one, &error))
        };
        let end = |at: usize, writer: Writer| -> Result<(), String> {
            let one = &wanted[at];
            if writer.meta() != one.meta {
                return Err(failed(one, &"what came is not what was committed"));
            }
            writer.finish_hint().map(drop).map_err(|error| failed(one, &error))
        };
        // Each process sends its results in this order.
        let mut from: Vec<VecDeque<usize>> = vec![VecDeque::new(); self.world.size() as usize];
        let mut bytes = vec![0; CHUNK_BYTES];
        let mut left = 0;
        for (at, owner) in owners.iter().enumerate().filter(|(_, owner)| **owner != NOBODY) {
            let one = &wanted[at];
            if one.meta.len == 0 {
                end(at, begin(at)?)?;
            } else if *owner == self.world.rank() {
                let mut writer = begin(at)?;
                self.read(one, &mut bytes, |piece| {
                    writer.append(piece).map_err(|error| failed(one, &error))
                })?;
                end(at, writer)?;
            } else {
                from[*owner as usize].push_back(at);
                left += 1;
            }
        }
        let mut open: Vec<Option<Writer>> = from.iter().map(|_| None).collect();
        while left > 0 {
            let (message, status) = self.world.any_process().matched_probe();
            let count = status.count(u8::equivalent_datatype()) as usize;
            let process = status.source_rank() as usize;
            let Some(at) = from[process].front().copied().filter(|_| count <= bytes.len()) else {
                return Err(format!("process {process} sends what nobody asked for"));
            };
            message.matched_receive_into(&mut bytes[..count]);
            let mut writer = match open[process].take() {
                Some(writer) => writer,
                None => begin(at)?,
            };
            writer.append(&bytes[..count]).map_err(|error| failed(&wanted[at], &error))?;
            if writer.meta().len < wanted[at].meta.len {
                open[process] = Some(writer);
            } else {
                end(at, writer)?;
                from[process].pop_front();
                left -= 1;
            }
        }
        Ok(())
    }
}
