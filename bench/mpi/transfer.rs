//! usage: transfer BYTES. dcgather's transfer with its checksums, from memory and without files, as gatherv.c measures
//! MPI_Gatherv. Prints the seconds.

#[path = "../../crates/gather-mpi/src/transfer.rs"]
mod transfer;

use mpi::traits::*;
use std::time::Instant;

fn main() {
    let bytes: usize =
        std::env::args().nth(1).and_then(|word| word.parse().ok()).expect("usage: transfer BYTES");
    let (universe, _) = mpi::initialize_with_threading(mpi::Threading::Funneled).expect("MPI");
    let world = universe.world();
    let size = world.size() as usize;
    let (own, lengths) = (vec![7; bytes], vec![bytes as u64; size]);
    let wanted = vec![crc32c::crc32c(&own); size];
    let gather = || {
        let (mut sums, mut rest) = (vec![0; size], &own[..]);
        let fill = |buffer: &mut [u8]| {
            buffer.copy_from_slice(&rest[..buffer.len()]);
            rest = &rest[buffer.len()..];
        };
        world.barrier();
        let began = Instant::now();
        if world.rank() == 0 {
            let sinks =
                sums.iter_mut().map(|sum| move |bytes: &[u8]| *sum = crc32c::crc32c_append(*sum, bytes));
            transfer::receive(&world, &lengths, fill, &mut sinks.collect::<Vec<_>>());
            assert_eq!(sums, wanted);
        } else {
            transfer::send(&world, 0, &lengths, fill);
        }
        began.elapsed().as_secs_f64()
    };
    gather();
    let seconds = gather();
    if world.rank() == 0 {
        println!("{seconds:.6}");
    }
}
