//! Moves a stream of bytes from each process to the root, in rounds of MPI_Igatherv. All processes know all lengths, and
//! so the counts of each round. The root works on one round while the next ones are on their way.

use mpi::datatype::PartitionMut;
use mpi::request::scope;
use mpi::topology::SimpleCommunicator;
use mpi::traits::*;

/// Maximum bytes that a process sends in a round.
const SLICE_BYTES: usize = 1 << 20;
/// Maximum bytes that the root receives in a round. Later processes wait for their turn, which limits the root's open
/// files.
const ROUND_BYTES: usize = 4 * SLICE_BYTES;
/// Maximum rounds in flight. On a shared core, each window may wait for a time slice.
const WINDOW: usize = 16;

/// Splits the streams into rounds, each with the byte count of every process.
fn rounds(mut left: Vec<u64>) -> impl Iterator<Item = Vec<i32>> {
    std::iter::from_fn(move || {
        let mut room = ROUND_BYTES;
        let mut take = |left: &mut u64| {
            let count = (*left).min(room.min(SLICE_BYTES) as u64);
            (*left, room) = (*left - count, room - count as usize);
            count as i32
        };
        let counts = left.iter_mut().map(&mut take).collect();
        (room < ROUND_BYTES).then_some(counts)
    })
}

fn windows(lengths: &[u64]) -> impl Iterator<Item = Vec<Vec<i32>>> {
    let mut rounds = rounds(lengths.to_vec());
    std::iter::from_fn(move || {
        Some(rounds.by_ref().take(WINDOW).collect::<Vec<_>>()).filter(|it| !it.is_empty())
    })
}

/// Sends this process's stream. `fill` reads its next bytes.
pub fn send(world: &SimpleCommunicator, root: i32, lengths: &[u64], mut fill: impl FnMut(&mut [u8])) {
    let (root, mut buffers) = (world.process_at_rank(root), vec![0; WINDOW * SLICE_BYTES]);
    for window in windows(lengths) {
        scope(|scope| {
            let mut requests = Vec::new();
            for (counts, buffer) in window.iter().zip(buffers.chunks_mut(SLICE_BYTES)) {
                let slice = &mut buffer[..counts[world.rank() as usize] as usize];
                fill(slice);
                requests.push(root.immediate_gather_varcount_into(scope, &*slice));
            }
            requests.into_iter().for_each(|request| request.wait_without_status());
        });
    }
}

/// Passes the next bytes of each process's stream to `take`. `fill` reads the root's own stream, which is not sent.
pub fn receive(
    world: &SimpleCommunicator,
    lengths: &[u64],
    mut fill: impl FnMut(&mut [u8]),
    mut take: impl FnMut(usize, &[u8]),
) {
    let (root, me) = (world.this_process(), world.rank() as usize);
    let (mut buffers, mut own) = (vec![0; WINDOW * ROUND_BYTES], vec![0; SLICE_BYTES]);
    for mut window in windows(lengths) {
        let own_counts: Vec<_> = window.iter_mut().map(|counts| std::mem::take(&mut counts[me])).collect();
        let places = window.iter().zip(buffers.chunks_mut(ROUND_BYTES));
        let mut partitions: Vec<_> =
            places.map(|(counts, buffer)| PartitionMut::new(buffer, &counts[..], offsets(counts))).collect();
        scope(|scope| {
            let post = |partition| root.immediate_gather_varcount_into_root(scope, &[0u8; 0][..], partition);
            let requests: Vec<_> = partitions.iter_mut().map(post).collect();
            for count in own_counts.into_iter().filter(|count| *count > 0) {
                fill(&mut own[..count as usize]);
                take(me, &own[..count as usize]);
            }
            requests.into_iter().for_each(|request| request.wait_without_status());
        });
        for (counts, mut rest) in window.iter().zip(buffers.chunks(ROUND_BYTES)) {
            for (process, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
                let slice;
                (slice, rest) = rest.split_at(*count as usize);
                take(process, slice);
            }
        }
    }
}

fn offsets(counts: &[i32]) -> Vec<i32> {
    counts.iter().scan(0, |end, count| Some(std::mem::replace(end, *end + count))).collect()
}
