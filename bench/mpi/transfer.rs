//! usage: transfer BYTES. dcgather's transfer with its checksums, between memory that was touched before, as gatherv.c
//! measures MPI_Gatherv. Prints the seconds.

#[path = "../../gather/mpi/src/transfer.rs"]
mod transfer;

use mpi::traits::*;
use std::slice::ChunksMut;
use std::time::Instant;
use transfer::{Buffers, CHUNK_BYTES, Chunk, chunks};

/// The rest of each payload's place.
struct InPlace<'a>(Vec<ChunksMut<'a, u8>>);

impl Buffers for InPlace<'_> {
    fn of(&mut self, chunks: &[Chunk]) -> Vec<&mut [u8]> {
        chunks.iter().filter_map(|chunk| self.0[chunk.payload].next()).collect()
    }
}

fn main() {
    let bytes: usize =
        std::env::args().nth(1).and_then(|word| word.parse().ok()).expect("usage: transfer BYTES");
    let universe = mpi::initialize().expect("MPI");
    let world = universe.world();
    let size = world.size() as usize;
    let (mut own, mut all) = (vec![7; bytes], vec![0; size * bytes]);
    let wanted = vec![crc32c::crc32c(&own); size];
    let mut gather = || {
        let mut sums = vec![0; size];
        world.barrier();
        let began = Instant::now();
        if world.rank() == 0 {
            transfer::receive(
                &world,
                (0..size).map(|process| chunks(process, bytes as u64)),
                &mut InPlace(all.chunks_mut(bytes).map(|place| place.chunks_mut(CHUNK_BYTES)).collect()),
                |chunk, buffer| buffer.copy_from_slice(&own[chunk.at as usize..][..chunk.len]),
                |chunk, buffer| sums[chunk.payload] = crc32c::crc32c_append(sums[chunk.payload], buffer),
            );
            assert_eq!(sums, wanted);
        } else {
            let mut buffers = InPlace(vec![own.chunks_mut(CHUNK_BYTES)]);
            transfer::send(&world, 0, chunks(0, bytes as u64), &mut buffers, |_, _| {});
        }
        began.elapsed().as_secs_f64()
    };
    gather();
    let seconds = gather();
    if world.rank() == 0 {
        println!("{seconds:.6}");
    }
}
