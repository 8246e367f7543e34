//! Moves a stream of bytes from each process to the root, in rounds of MPI_Igatherv. All processes know all lengths, and
//! so the counts of each round. While a round is on its way, the senders read the next one and the root checks and
//! stores the one before.

use mpi::datatype::PartitionMut;
use mpi::request::{Request, Scope, scope};
use mpi::topology::SimpleCommunicator;
use mpi::traits::*;
use std::time::{Duration, Instant};

/// Maximum bytes that a process sends in a round: few enough to be in the cache still when they are checked. On a
/// shared core each round may wait for a time slice, so smaller ones are slower.
const SLICE_BYTES: usize = 2 << 20;
/// Maximum bytes that a process sends in the first round. The slices grow from there, so that the root begins early.
const FIRST_SLICE_BYTES: usize = 32 << 10;
/// How many slices the root receives in a round. Later processes wait for their turn, which limits the root's open
/// files.
const ROUND_SLICES: usize = 4;
const ROUND_BYTES: usize = ROUND_SLICES * SLICE_BYTES;
/// How long a process polls for a round before it sleeps between its polls. MPI's own wait never sleeps, and would keep
/// a shared core from the process that it waits for.
const POLL_TIME: Duration = Duration::from_micros(20);
const POLL_PAUSE: Duration = Duration::from_micros(20);

/// Splits the streams into rounds, each with the byte count of every process. The root's own stream is not sent.
fn rounds(lengths: &[u64], root: i32) -> impl Iterator<Item = Vec<i32>> {
    let (mut left, mut sent) = (lengths.to_vec(), 0);
    left[root as usize] = 0;
    std::iter::from_fn(move || {
        let slice = sent.clamp(FIRST_SLICE_BYTES, SLICE_BYTES);
        let mut room = ROUND_SLICES * slice;
        sent += slice;
        let mut take = |left: &mut u64| {
            let count = (*left).min(room.min(slice) as u64);
            (*left, room) = (*left - count, room - count as usize);
            count as i32
        };
        let counts = left.iter_mut().map(&mut take).collect();
        (room < ROUND_SLICES * slice).then_some(counts)
    })
}

fn wait<'a, D: ?Sized, S: Scope<'a>>(mut request: Request<'a, D, S>) {
    let began = Instant::now();
    while let Err(unfinished) = request.test() {
        request = unfinished;
        if began.elapsed() > POLL_TIME {
            std::thread::sleep(POLL_PAUSE);
        }
    }
}

/// Sends this process's stream. `fill` reads its next bytes.
pub fn send(world: &SimpleCommunicator, root: i32, lengths: &[u64], mut fill: impl FnMut(&mut [u8])) {
    let mut counts = rounds(lengths, root).map(|counts| counts[world.rank() as usize] as usize);
    let (root, mut sent, mut read) =
        (world.process_at_rank(root), vec![0; SLICE_BYTES], vec![0; SLICE_BYTES]);
    let mut read_next = |buffer: &mut [u8]| counts.next().inspect(|count| fill(&mut buffer[..*count]));
    let mut next = read_next(&mut read);
    while let Some(count) = next {
        std::mem::swap(&mut sent, &mut read);
        scope(|scope| {
            let request = root.immediate_gather_varcount_into(scope, &sent[..count]);
            next = read_next(&mut read);
            wait(request);
        });
    }
}

/// Passes the bytes of each process's stream to that process's sink. `fill` reads the root's own stream, on a thread of
/// its own.
pub fn receive(
    world: &SimpleCommunicator,
    lengths: &[u64],
    mut fill: impl FnMut(&mut [u8]) + Send,
    sinks: &mut [impl FnMut(&[u8]) + Send],
) {
    let me = world.rank() as usize;
    let mut sinks: Vec<_> = sinks.iter_mut().map(Some).collect();
    let own_sink = sinks[me].take().expect("each process has a sink");
    std::thread::scope(|threads| {
        threads.spawn(move || {
            let mut buffer = vec![0; SLICE_BYTES];
            for at in (0..lengths[me]).step_by(SLICE_BYTES) {
                let slice = &mut buffer[..(lengths[me] - at).min(SLICE_BYTES as u64) as usize];
                fill(slice);
                own_sink(slice);
            }
        });
        receive_rounds(world, lengths, |counts, mut rest| {
            for (sink, count) in sinks.iter_mut().zip(counts).filter(|(_, count)| **count > 0) {
                let slice;
                (slice, rest) = rest.split_at(*count as usize);
                sink.iter_mut().for_each(|sink| sink(slice));
            }
        });
    });
}

/// Passes the counts and the bytes of each round to `take`, while the next round is on its way.
fn receive_rounds(world: &SimpleCommunicator, lengths: &[u64], mut take: impl FnMut(&[i32], &[u8])) {
    let root = world.this_process();
    let (mut coming, mut come, mut counts_come) = (vec![0; ROUND_BYTES], vec![0; ROUND_BYTES], Vec::new());
    for counts in rounds(lengths, world.rank()) {
        let mut partition = PartitionMut::new(&mut coming[..], &counts[..], offsets(&counts));
        scope(|scope| {
            let request = root.immediate_gather_varcount_into_root(scope, &[0u8; 0][..], &mut partition);
            // The poll lets MPI tell the senders that they may begin.
            let unfinished = request.test().err();
            take(&counts_come, &come);
            unfinished.into_iter().for_each(wait);
        });
        std::mem::swap(&mut coming, &mut come);
        counts_come = counts;
    }
    take(&counts_come, &come);
}

fn offsets(counts: &[i32]) -> Vec<i32> {
    counts.iter().scan(0, |end, count| Some(std::mem::replace(end, *end + count))).collect()
}
