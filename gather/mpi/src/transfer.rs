//! Moves payloads to the root in chunks. Both sides know all lengths, so that receives are posted ahead, and the root
//! works on one chunk while the next ones are on their way.

use mpi::request::scope;
use mpi::topology::SimpleCommunicator;
use mpi::traits::*;
use std::collections::VecDeque;

/// Small enough that a chunk is checksummed while it is still in the cache.
pub const CHUNK_BYTES: usize = 256 << 10;
/// The most chunks on their way at once.
pub const WINDOW: usize = 8;

/// A piece of a payload.
#[derive(Clone, Copy)]
pub struct Chunk {
    pub payload: usize,
    pub at: u64,
    pub len: usize,
}

/// The chunks of a payload; an empty one has one.
pub fn chunks(payload: usize, len: u64) -> impl Iterator<Item = Chunk> {
    let chunk = move |at| Chunk { payload, at, len: (len - at).min(CHUNK_BYTES as u64) as usize };
    (0..len.max(1)).step_by(CHUNK_BYTES).map(chunk)
}

pub trait Buffers {
    /// A buffer for each of at most [`WINDOW`] chunks.
    fn of(&mut self, chunks: &[Chunk]) -> Vec<&mut [u8]>;
}

/// Sends this process's chunks, each after `fill` has read it.
pub fn send(
    world: &SimpleCommunicator,
    root: i32,
    chunks: impl Iterator<Item = Chunk>,
    buffers: &mut impl Buffers,
    mut fill: impl FnMut(Chunk, &mut [u8]),
) {
    let mut chunks = chunks.peekable();
    while chunks.peek().is_some() {
        let round: Vec<_> = chunks.by_ref().take(WINDOW).collect();
        let buffers = buffers.of(&round);
        scope(|scope| {
            let mut requests = Vec::new();
            for (chunk, buffer) in round.iter().zip(buffers) {
                fill(*chunk, buffer);
                requests.push(world.process_at_rank(root).immediate_send(scope, &*buffer));
            }
            requests.into_iter().for_each(|request| request.wait_without_status());
        });
    }
}

/// Gives the chunks of all processes to `take`, those of each in their order. `fill` reads the root's own.
pub fn receive(
    world: &SimpleCommunicator,
    by_process: impl Iterator<Item = impl Iterator<Item = Chunk>>,
    buffers: &mut impl Buffers,
    mut fill: impl FnMut(Chunk, &mut [u8]),
    mut take: impl FnMut(Chunk, &[u8]),
) {
    let mut turns = in_turns(by_process).peekable();
    while turns.peek().is_some() {
        let (senders, round): (Vec<_>, Vec<_>) = turns.by_ref().take(WINDOW).unzip();
        let buffers = buffers.of(&round);
        scope(|scope| {
            let (mut own, mut requests) = (Vec::new(), Vec::new());
            for ((sender, chunk), buffer) in senders.into_iter().zip(round).zip(buffers) {
                if sender == world.rank() {
                    own.push((chunk, buffer));
                } else {
                    requests
                        .push((chunk, world.process_at_rank(sender).immediate_receive_into(scope, buffer)));
                }
            }
            for (chunk, buffer) in own {
                fill(chunk, buffer);
                take(chunk, buffer);
            }
            for (chunk, request) in requests {
                take(chunk, request.wait_for_data());
            }
        });
    }
}

/// Alternates between [`WINDOW`] processes at a time, which limits the root's open files.
fn in_turns(
    by_process: impl Iterator<Item = impl Iterator<Item = Chunk>>,
) -> impl Iterator<Item = (i32, Chunk)> {
    let mut later = (0..).zip(by_process);
    let mut active: VecDeque<_> = later.by_ref().take(WINDOW).collect();
    std::iter::from_fn(move || {
        loop {
            let (process, mut chunks) = active.pop_front()?;
            if let Some(chunk) = chunks.next() {
                active.push_back((process, chunks));
                return Some((process, chunk));
            }
            active.extend(later.next());
        }
    })
}
