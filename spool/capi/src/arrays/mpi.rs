//! The kernel's own MPI, which its header or module lends as three functions.
//!
//! Unsafe because it calls these, and because MPI uses a message's memory until it is waited for.
#![allow(unsafe_code)]

use super::ArrayError;
use std::ffi::c_int;

/// MPI counts in `int`.
const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// `struct dc_message` of dcarrays.h.
#[repr(C)]
struct Message {
    address: usize,
    bytes: c_int,
    rank: c_int,
    is_send: c_int,
    unused: c_int,
}

/// `struct dc_mpi` of dcarrays.h.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct KernelMpi {
    rank: c_int,
    size: c_int,
    start: unsafe extern "C" fn(*const Message, c_int, *mut u64),
    wait: unsafe extern "C" fn(c_int, *mut u64),
    combine: unsafe extern "C" fn(*mut u8, c_int),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Receive,
    Send,
}

/// Messages that are started together. Those between two ranks match in their order.
#[derive(Default)]
pub struct Transfer {
    messages: Vec<Message>,
    /// The room for an `MPI_Request` of each message.
    requests: Vec<u64>,
}

impl Transfer {
    pub fn add(&mut self, direction: Direction, rank: usize, memory: &mut [u8]) {
        for piece in memory.chunks_mut(MESSAGE_BYTES_MAX) {
            self.messages.push(Message {
                address: piece.as_mut_ptr() as usize,
                bytes: piece.len() as c_int,
                rank: rank as c_int,
                is_send: (direction == Direction::Send).into(),
                unused: 0,
            });
        }
    }

    /// # Safety
    /// The memory of the messages stays valid, and is left to MPI, until [`Self::wait`] has returned.
    pub unsafe fn start(&mut self, mpi: &KernelMpi) {
        self.requests.resize(self.messages.len(), 0);
        if !self.messages.is_empty() {
            // SAFETY: both lists have this length.
            unsafe {
                (mpi.start)(self.messages.as_ptr(), self.messages.len() as c_int, self.requests.as_mut_ptr())
            };
        }
    }

    pub fn wait(&mut self, mpi: &KernelMpi) {
        if !self.requests.is_empty() {
            // SAFETY: `start` has filled this many requests.
            unsafe { (mpi.wait)(self.requests.len() as c_int, self.requests.as_mut_ptr()) };
        }
        self.messages.clear();
        self.requests.clear();
    }
}

impl KernelMpi {
    pub fn rank(&self) -> usize {
        self.rank as usize
    }

    pub fn size(&self) -> usize {
        self.size as usize
    }

    /// Sends and receives these buffers, and returns when all are complete.
    pub fn transfer<'a>(&self, messages: impl Iterator<Item = (Direction, usize, &'a mut Vec<u8>)>) {
        let mut transfer = Transfer::default();
        for (direction, rank, buffer) in messages {
            transfer.add(direction, rank, buffer);
        }
        // SAFETY: the buffers are borrowed until this function returns.
        unsafe { transfer.start(self) };
        transfer.wait(self);
    }

    /// Replaces each byte by the bitwise or over all ranks.
    fn combine(&self, bytes: &mut [u8]) {
        for piece in bytes.chunks_mut(MESSAGE_BYTES_MAX) {
            // SAFETY: the memory has this length.
            unsafe { (self.combine)(piece.as_mut_ptr(), piece.len() as c_int) };
        }
    }

    pub fn in_any_rank(&self, holds: bool) -> bool {
        let mut byte = [u8::from(holds)];
        self.combine(&mut byte);
        byte != [0]
    }

    pub fn barrier(&self) {
        self.in_any_rank(false);
    }

    /// The number of each rank.
    pub fn gather_numbers(&self, own: u64) -> Vec<u64> {
        let mut all = vec![[0; 8]; self.size()];
        all[self.rank()] = own.to_le_bytes();
        self.combine(all.as_flattened_mut());
        all.into_iter().map(u64::from_le_bytes).collect()
    }

    /// The bytes of all ranks, in the order of the ranks.
    pub fn concatenate(&self, own: &[u8]) -> Vec<u8> {
        let lengths = self.gather_numbers(own.len() as u64);
        let before: u64 = lengths[..self.rank()].iter().sum();
        let mut all = vec![0; lengths.iter().sum::<u64>() as usize];
        all[before as usize..][..own.len()].copy_from_slice(own);
        self.combine(&mut all);
        all
    }

    /// Fails in all ranks unless all have the same bytes. `what` names these for the user.
    pub fn check_same(&self, bytes: &[u8], what: &str) -> Result<(), ArrayError> {
        let hash = dc_sys::hash::hash64(bytes);
        let own = [hash.to_le_bytes(), (!hash).to_le_bytes()];
        let mut all = own;
        self.combine(all.as_flattened_mut());
        if all == own { Ok(()) } else { Err(ArrayError::RanksDiffer(what.to_owned())) }
    }
}
