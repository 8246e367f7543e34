//! dcgather collects the results of a job in one directory by MPI. One process runs on each node that has
//! results; the one that can access the directory receives them, and compares length and checksum of each
//! with the job's journal.
//!
//! usage: dcgather DIRECTORY JOB, as `dcrun --gather=mpi` starts it. DIRECTORY/wanted lists what is wanted, a line each: subtask,
//! attempt, length and checksum.

mod files;
mod transfer;

use dc_model::{Attempt, JobUuid, ResultMeta, SubtaskId};
use files::{Copies, Found, Reused, Source, Wanted};
use mpi::collective::SystemOperation;
use mpi::topology::SimpleCommunicator;
use mpi::traits::*;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;
use transfer::Chunk;

/// The root's bid for a result that it has itself; the other processes bid their ranks, and the lowest bid wins.
const AT_ROOT: i32 = -1;
/// The owner of a result that no process has.
const NOBODY: i32 = i32::MAX;
/// How many numbers describe a wanted result.
const FIELDS: usize = 4;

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
    if let Err(why) = gather(&world, Source::new(files::open(&own, job)), Path::new(directory), job) {
        abort(&world, &why);
    }
    ExitCode::SUCCESS
}

/// Ends all processes, which would wait for this one otherwise.
fn abort(world: &SimpleCommunicator, why: &str) -> ! {
    eprintln!("dcgather: {why}");
    world.abort(1)
}

fn gather(
    world: &SimpleCommunicator,
    mut source: Source,
    directory: &Path,
    job: JobUuid,
) -> Result<(), String> {
    let me = world.rank();
    let text = std::fs::read_to_string(directory.join("wanted")).ok();
    let mut root = NOBODY;
    world.all_reduce_into(&if text.is_some() { me } else { NOBODY }, &mut root, SystemOperation::min());
    if root == NOBODY {
        return Err(format!("no node sees {}", directory.display()));
    }
    let began = Instant::now();
    let wanted = &tell_wanted(world, root, text.filter(|_| me == root))?;
    let mut found: Vec<_> = wanted.iter().map(|one| source.find(one)).collect();
    let shares = share_out(world, root, &found);
    gather_found(world, root, &shares, &mut found);

    let chunks_of = |process: i32| {
        shares[process as usize].iter().flat_map(|at| transfer::chunks(*at, wanted[*at].meta.len))
    };
    let check = |chunk: Chunk, done| {
        if let Err(why) = done {
            abort(world, &format!("the result of subtask {}: {why}", wanted[chunk.payload].subtask));
        }
    };
    let read =
        |chunk: Chunk, buffer: &mut [u8]| check(chunk, source.read(&wanted[chunk.payload], chunk, buffer));
    if me != root {
        transfer::send(world, root, chunks_of(me), &mut Reused::default(), read);
        return Ok(());
    }
    let found = wanted.iter().zip(found).map(as_committed).collect::<Result<Vec<_>, _>>()?;
    let mut copies = Copies::new(files::open(directory, job).ok_or("the directory cannot be opened")?);
    let write = |chunk: Chunk, bytes: &[u8]| {
        check(chunk, copies.write(&wanted[chunk.payload], found[chunk.payload], chunk, bytes));
    };
    transfer::receive(world, (0..world.size()).map(chunks_of), &mut Reused::default(), read, write);
    let bytes: u64 = wanted.iter().map(|one| one.meta.len).sum();
    println!("{bytes} bytes in {:.6} s", began.elapsed().as_secs_f64());
    Ok(())
}

fn tell_wanted(world: &SimpleCommunicator, root: i32, text: Option<String>) -> Result<Vec<Wanted>, String> {
    let numbers =
        |line: &str| -> Option<Vec<u64>> { line.split(' ').map(|word| word.parse().ok()).collect() };
    let lines = text.iter().flat_map(|text| text.lines());
    let lines: Option<Vec<_>> = lines.map(|line| numbers(line).filter(|line| line.len() == FIELDS)).collect();
    let mut all = lines.ok_or("the list of results to gather cannot be read")?.concat();
    let mut count = all.len() as u64;
    let root = world.process_at_rank(root);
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

/// The results that each process reads, as indices. With a shared directory several have the same ones.
fn share_out(world: &SimpleCommunicator, root: i32, found: &[Option<Found>]) -> Vec<Vec<usize>> {
    let bid = if world.rank() == root { AT_ROOT } else { world.rank() };
    let bids: Vec<_> = found.iter().map(|found| found.map_or(NOBODY, |_| bid)).collect();
    let mut owners = vec![NOBODY; bids.len()];
    world.all_reduce_into(&bids[..], &mut owners[..], SystemOperation::min());
    let mut shares = vec![Vec::new(); world.size() as usize];
    for (at, owner) in owners.into_iter().enumerate().filter(|(_, owner)| *owner != NOBODY) {
        shares[if owner == AT_ROOT { root } else { owner } as usize].push(at);
    }
    shares
}

/// Adds the sizes and checksums of the other processes' shares to the root's, by one MPI_Gather.
fn gather_found(world: &SimpleCommunicator, root: i32, shares: &[Vec<usize>], found: &mut [Option<Found>]) {
    let others = shares.iter().enumerate().filter(|(process, _)| *process != root as usize);
    let longest = others.clone().map(|(_, share)| share.len()).max().unwrap_or(0).max(1);
    let mut own: Vec<_> = shares[world.rank() as usize].iter().filter_map(|at| found[*at]).collect();
    own.resize(longest, Found::default());
    if world.rank() != root {
        return world.process_at_rank(root).gather_into(own.as_flattened());
    }
    let mut all = vec![Found::default(); longest * shares.len()];
    world.this_process().gather_into_root(own.as_flattened(), all.as_flattened_mut());
    for (process, share) in others {
        for (at, one) in share.iter().zip(&all[process * longest..]) {
            found[*at] = Some(*one);
        }
    }
}

fn as_committed((one, found): (&Wanted, Option<Found>)) -> Result<Found, String> {
    let found = found.filter(|[len, crc, ..]| (*len, *crc) == (one.meta.len, one.meta.crc.into()));
    found.ok_or_else(|| format!("no node has the committed result of subtask {}", one.subtask))
}
