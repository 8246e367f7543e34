//! dcgather collects the results of a job in one directory by MPI. One process runs on each node that has
//! results; one that can access the directory receives them, and compares length and checksum of each
//! with the job's journal.
//!
//! usage: dcgather DIRECTORY JOB [--sleep LOG], as dcrun starts it. DIRECTORY/wanted lists the results, a line each:
//! subtask, attempt, length and checksum; it is removed when all have arrived. With `--sleep` each process starts its
//! MPI, sleeps until it gets SIGURG, and from then on appends its messages to the file LOG if it sees that.
//! Status: 0 if all results have arrived, 1 if not, [`UNSEEN`], [`STALLED`].

mod files;
mod transfer;

use dc_model::{Attempt, JobUuid, ResultMeta, SubtaskId};
use dc_spool::result::ResultStore;
use files::{Copies, Source, Wanted};
use mpi::collective::SystemOperation;
use mpi::topology::SimpleCommunicator;
use mpi::traits::*;
use nix::sys::signal::{SigSet, Signal};
use std::path::Path;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// Exit status when no process can access the directory.
const UNSEEN: u8 = 3;
/// Exit status when no data has moved for `DC_MPI_TIMEOUT` seconds.
const STALLED: u8 = 4;
/// The root's bid for a result that it has itself; the other processes bid their ranks, and the lowest bid wins.
const AT_ROOT: i32 = -1;
/// The owner of a result that no process has.
const NOBODY: i32 = i32::MAX;
/// How many numbers describe a wanted result.
const FIELDS: usize = 4;

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let job = arguments.get(1).and_then(|job| JobUuid::parse(job.to_str()?));
    let (known, log) = match &arguments[..] {
        [known @ .., option, log] if option == "--sleep" => (known, Some(Path::new(log))),
        all => (all, None),
    };
    let ([directory, _], Some(job), Some(spool)) = (known, job, std::env::var_os("DC_SPOOL")) else {
        eprintln!("usage: dcgather DIRECTORY JOB [--sleep LOG]; it is meant to be started by dcrun");
        return ExitCode::from(2);
    };
    // Before any thread is started, so that the signal stays pending in all of them.
    let wake_signal = SigSet::from(Signal::SIGURG);
    let _ = wake_signal.thread_block();
    let mut moved = watch();
    let Some((universe, _)) = mpi::initialize_with_threading(mpi::Threading::Funneled) else {
        eprintln!("dcgather: MPI is initialized already");
        return ExitCode::FAILURE;
    };
    let world = universe.world();
    if let Some(log) = log {
        // Most MPIs connect their processes at the first message.
        world.barrier();
        // The sleep is outside MPI, whose calls poll while they wait, and has no timeout.
        drop(moved);
        let _ = wake_signal.wait();
        moved = watch();
        if let Ok(log) = std::fs::File::options().append(true).open(log) {
            let _ = nix::unistd::dup2_stderr(log);
        }
    }
    // The spool directories of all jobs on a node have the same parent.
    let own = files::open(&Path::new(&spool).with_file_name(job.to_string()), job);
    match gather(&world, own, (Path::new(directory), job), &moved) {
        Ok(status) => ExitCode::from(status),
        Err(why) => {
            eprintln!("dcgather: {why}");
            // The other processes would wait for this one.
            world.abort(1)
        }
    }
}

/// Starts a watchdog that exits this process if it makes no progress for too long: MPI waits for ever on a network that
/// drops its packets. Sending `false` stops the watchdog.
fn watch() -> SyncSender<bool> {
    let timeout = std::env::var("DC_MPI_TIMEOUT").ok().and_then(|text| text.parse().ok()).unwrap_or(60);
    let (moved, signs) = sync_channel(1);
    let _ = std::thread::Builder::new().spawn(move || {
        loop {
            match signs.recv_timeout(Duration::from_secs(timeout)) {
                Ok(true) => std::thread::park_timeout(Duration::from_millis(100)),
                Err(RecvTimeoutError::Timeout) => std::process::exit(STALLED.into()),
                _ => return,
            }
        }
    });
    moved
}

/// Runs the gather; returns this process's exit status.
fn gather(
    world: &SimpleCommunicator,
    own: Option<ResultStore>,
    (directory, job): (&Path, JobUuid),
    moved: &SyncSender<bool>,
) -> Result<u8, String> {
    let (me, list) = (world.rank(), directory.join("wanted"));
    let mut root = NOBODY;
    world.all_reduce_into(&if list.is_file() { me } else { NOBODY }, &mut root, SystemOperation::min());
    if root == NOBODY {
        return Ok(UNSEEN);
    }
    let began = Instant::now();
    let text = (me == root).then(|| std::fs::read_to_string(&list)).transpose();
    let wanted = tell_wanted(world, root, text.map_err(|error| format!("{}: {error}", list.display()))?)?;
    let (shares, lost) = share_out(world, root, &wanted, own.as_ref());
    let lengths: Vec<u64> = shares.iter().map(|share| share.iter().map(Wanted::stream_bytes).sum()).collect();
    let mut source = Source::new(own, &shares[me as usize]);
    if me != root {
        // A sender may wait long for its turn; from here on the root's watchdog suffices.
        let _ = moved.send(false);
        transfer::send(world, root, &lengths, |buffer| source.fill(buffer));
        return Ok(0);
    }
    let results = files::open(directory, job).ok_or("the directory cannot be opened")?;
    let failure = OnceLock::new();
    lost.inspect(|subtask| _ = failure.set(format!("no node has the result of subtask {subtask}")));
    let sink = |share| {
        let (mut copies, failure) = (Copies::new(&results, share), &failure);
        move |bytes: &[u8]| {
            let _ = moved.try_send(true);
            copies.take(bytes, |subtask, why| {
                _ = failure.set(format!("the result of subtask {subtask}: {why}"))
            });
        }
    };
    let mut sinks: Vec<_> = shares.iter().map(Vec::as_slice).map(sink).collect();
    transfer::receive(world, &lengths, |buffer| source.fill(buffer), &mut sinks);
    let failure = failure.get();
    let bytes: u64 = wanted.iter().map(|one| one.meta.len).sum();
    println!("{bytes} bytes in {:.6} s", began.elapsed().as_secs_f64());
    match failure {
        Some(why) => eprintln!("dcgather: {why}"),
        // This lets the merge begin while the MPI ends. If it fails, dcrun waits for the status.
        None => _ = std::fs::remove_file(list),
    }
    Ok(failure.is_some().into())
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
    let wanted = |one: &[u64; FIELDS]| Wanted {
        subtask: SubtaskId(one[0] as u32),
        attempt: Attempt(one[1] as u32),
        meta: ResultMeta { len: one[2], crc: one[3] as u32 },
    };
    let (results, _) = all.as_chunks();
    Ok(results.iter().map(wanted).collect())
}

/// Returns the results that each process reads, and the first that none has. With a shared directory several processes
/// have the same ones.
fn share_out(
    world: &SimpleCommunicator,
    root: i32,
    wanted: &[Wanted],
    own: Option<&ResultStore>,
) -> (Vec<Vec<Wanted>>, Option<SubtaskId>) {
    let bid = if world.rank() == root { AT_ROOT } else { world.rank() };
    let present = own.and_then(|own| own.list().ok()).unwrap_or_default();
    let bid_for = |one: &Wanted| present.binary_search(&(one.subtask, one.attempt)).map_or(NOBODY, |_| bid);
    let bids: Vec<_> = wanted.iter().map(bid_for).collect();
    let mut owners = vec![NOBODY; bids.len()];
    world.all_reduce_into(&bids[..], &mut owners[..], SystemOperation::min());
    let (mut shares, mut lost) = (vec![Vec::new(); world.size() as usize], None);
    for (one, owner) in wanted.iter().zip(owners) {
        match owner {
            NOBODY => lost = lost.or(Some(one.subtask)),
            AT_ROOT => shares[root as usize].push(*one),
            _ => shares[owner as usize].push(*one),
        }
    }
    (shares, lost)
}
