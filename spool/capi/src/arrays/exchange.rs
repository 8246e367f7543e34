//! The exchange of halos: one message to and from each neighbouring rank, whatever the arrays, levels and blocks.
//!
//! Unsafe because messages are under way between two of the kernel's calls.
#![allow(unsafe_code)]

use super::cells::{MeshPlaces, Span, mesh_cells};
use super::mpi::{Direction, Transfer};
use super::named::{Level, split_names};
use super::{ArrayError, Blocks, KernelMpi, NamedArrays};
use dc_sys::hash::hash64;
use std::collections::BTreeMap;

/// The ranks compare their arrays before so many first exchanges, and then whenever the count has doubled. That depends
/// on the count alone, since a rank that compares would wait for ever for one that does not.
const FIRST_COMPARED_EXCHANGES: u64 = 64;

/// Equally long runs of cells at equal distances in one of this rank's blocks, such as a column.
#[derive(Clone, Copy)]
struct Strip {
    block: usize,
    first: usize,
    cells: usize,
    stride: usize,
    count: usize,
}

impl Strip {
    /// Copies the strip between a level and a message. Each usual length gets a loop that calls no `memcpy`.
    fn copy(self, direction: Direction, level: &mut [u8], cell_bytes: usize, message: &mut [u8]) {
        let level = &mut level[self.first * cell_bytes..];
        let stride = self.stride * cell_bytes;
        match self.cells * cell_bytes {
            4 => copy_runs(direction, level, stride, 4, message),
            8 => copy_runs(direction, level, stride, 8, message),
            16 => copy_runs(direction, level, stride, 16, message),
            24 => copy_runs(direction, level, stride, 24, message),
            32 => copy_runs(direction, level, stride, 32, message),
            bytes => copy_runs(direction, level, stride, bytes, message),
        }
    }
}

#[inline(always)]
fn copy_runs(direction: Direction, level: &mut [u8], stride: usize, bytes: usize, message: &mut [u8]) {
    let runs = message.chunks_exact_mut(bytes).enumerate();
    match direction {
        Direction::Send => {
            runs.for_each(|(at, run)| run.copy_from_slice(&level[at * stride..at * stride + bytes]))
        }
        Direction::Receive => {
            runs.for_each(|(at, run)| level[at * stride..at * stride + bytes].copy_from_slice(run))
        }
    }
}

/// The cells of one message, in its order.
#[derive(Default)]
struct Border {
    strips: Vec<Strip>,
    cells: usize,
}

impl Border {
    fn add(&mut self, block: usize, first: usize, cells: usize) {
        self.cells += cells;
        if let Some(last) = self.strips.last_mut()
            && last.block == block
            && last.cells == cells
            && first > last.first
        {
            if last.count == 1 {
                last.stride = first - last.first;
            }
            if first == last.first + last.count * last.stride {
                last.count += 1;
                return;
            }
        }
        self.strips.push(Strip { block, first, cells, stride: 0, count: 1 });
    }

    /// The message's place in the kernel's own memory, if it is one piece there.
    fn in_place<'a>(&self, levels: &[Level], arrays: &'a mut NamedArrays) -> Option<&'a mut [u8]> {
        let ([level], [strip @ Strip { count: 1, .. }]) = (levels, &self.strips[..]) else { return None };
        let values = arrays.level_mut(strip.block, *level);
        Some(&mut values[strip.first * level.cell_bytes..][..strip.cells * level.cell_bytes])
    }

    fn copy(&self, direction: Direction, levels: &[Level], arrays: &mut NamedArrays, message: &mut [u8]) {
        let mut done = 0;
        for level in levels {
            for of_block in self.strips.chunk_by(|one, other| one.block == other.block) {
                let values = arrays.level_mut(of_block[0].block, *level);
                for strip in of_block {
                    let bytes = strip.count * strip.cells * level.cell_bytes;
                    strip.copy(direction, values, level.cell_bytes, &mut message[done..done + bytes]);
                    done += bytes;
                }
            }
        }
    }
}

/// The messages for one list of names.
struct Exchange {
    names: String,
    /// The arrays with their types and levels, and the hash of that text.
    description: String,
    hash: u64,
    levels: Vec<Level>,
    /// A buffer for each of the borders with other ranks.
    buffers: Vec<Vec<u8>>,
    local_buffer: Vec<u8>,
    transfer: Transfer,
    is_open: bool,
}

pub struct HaloExchanges {
    mpi: KernelMpi,
    /// The borders with other ranks. Receives come first, so that MPI need not buffer.
    borders: Vec<(Direction, usize, Border)>,
    /// What this rank's blocks send to each other, and where it arrives.
    local_sent: Border,
    local_received: Border,
    exchanges: Vec<Exchange>,
    /// How many exchanges have begun, and a hash of the arrays of all of them.
    count: u64,
    history: u64,
}

/// The halo cells that this rank sends or receives, by the indices of their source and target among all blocks.
fn halo_spans(blocks: &Blocks) -> BTreeMap<(usize, usize), Vec<Span>> {
    let layout = blocks.layout();
    let domain = blocks.domain();
    let mut spans = BTreeMap::new();
    let all = blocks.computed().iter().enumerate();
    for (own_index, own) in all.clone().filter(|(_, placed)| placed.rank == blocks.mpi().rank()) {
        let mesh_halo = if layout.is_mesh() { Some(MeshPlaces::of_halo(domain, own.block)) } else { None };
        for (index, other) in all.clone() {
            let (received, sent) = match &mesh_halo {
                None => {
                    (layout.halo_in_grid(other.block, own.block), layout.halo_in_grid(own.block, other.block))
                }
                Some(places) => {
                    let received = places.spans_from(&mesh_cells(domain, other.block));
                    // Each edge has both directions, so only a block that sends needs anything.
                    if received.is_empty() {
                        continue;
                    }
                    (
                        received,
                        MeshPlaces::of_halo(domain, other.block).spans_from(&mesh_cells(domain, own.block)),
                    )
                }
            };
            let both = [((index, own_index), received), ((own_index, index), sent)];
            spans.extend(both.into_iter().filter(|(_, spans)| !spans.is_empty()));
        }
    }
    spans
}

fn sorted_names(names: &str) -> Vec<&str> {
    let mut sorted = Vec::from_iter(split_names(names));
    sorted.sort_unstable();
    sorted
}

impl HaloExchanges {
    pub fn new(blocks: &Blocks) -> Self {
        let mut sent: BTreeMap<usize, Border> = BTreeMap::new();
        let mut received: BTreeMap<usize, Border> = BTreeMap::new();
        for ((source, target), spans) in halo_spans(blocks) {
            let source = blocks.computed()[source];
            let target = blocks.computed()[target];
            if let Some(block) = blocks.own_index(source.subtask) {
                let border = sent.entry(target.rank).or_default();
                spans.iter().for_each(|span| border.add(block, span.source, span.cells));
            }
            if let Some(block) = blocks.own_index(target.subtask) {
                let border = received.entry(source.rank).or_default();
                spans.iter().for_each(|span| border.add(block, span.target, span.cells));
            }
        }
        let mpi = *blocks.mpi();
        let local_sent = sent.remove(&mpi.rank()).unwrap_or_default();
        let local_received = received.remove(&mpi.rank()).unwrap_or_default();
        let mut borders =
            Vec::from_iter(received.into_iter().map(|(rank, border)| (Direction::Receive, rank, border)));
        borders.extend(sent.into_iter().map(|(rank, border)| (Direction::Send, rank, border)));
        Self { mpi, borders, local_sent, local_received, exchanges: Vec::new(), count: 0, history: 0 }
    }

    /// Fails if the values of one array have gone into the halo of another. Nothing may be saved before this check.
    pub fn check_same_in_all_ranks(&self) -> Result<(), ArrayError> {
        self.mpi.check_same(&self.history.to_le_bytes(), "the arrays that they have exchanged")
    }

    pub fn check_none_open(&self) -> Result<(), ArrayError> {
        if self.exchanges.iter().any(|exchange| exchange.is_open) {
            Err(ArrayError::OpenExchange)
        } else {
            Ok(())
        }
    }

    /// Sets the places in the halo of one of this rank's blocks that an exchange fills to 1.
    pub fn mark_halo(&self, block: usize, mask: &mut [u8]) {
        let received = self.borders.iter().filter(|(direction, ..)| *direction == Direction::Receive);
        for border in received.map(|(.., border)| border).chain([&self.local_received]) {
            for strip in border.strips.iter().filter(|strip| strip.block == block) {
                strip.copy(Direction::Receive, mask, 1, &mut vec![1; strip.count * strip.cells]);
            }
        }
    }

    fn prepare(&self, names: &str, arrays: &NamedArrays) -> Result<Exchange, ArrayError> {
        // Ranks may list the same arrays in different orders.
        let selection = arrays.select(sorted_names(names))?;
        let description = selection.describe();
        let cell_bytes: usize = selection.levels.iter().map(|level| level.cell_bytes).sum();
        Ok(Exchange {
            names: names.to_owned(),
            hash: hash64(description.as_bytes()),
            description,
            levels: selection.levels,
            buffers: self.borders.iter().map(|(.., border)| vec![0; border.cells * cell_bytes]).collect(),
            local_buffer: vec![0; self.local_sent.cells * cell_bytes],
            transfer: Transfer::default(),
            is_open: false,
        })
    }

    pub fn begin(&mut self, names: &str, arrays: &mut NamedArrays) -> Result<(), ArrayError> {
        let index =
            self.exchanges.iter().position(|known| known.names == names).unwrap_or(self.exchanges.len());
        if index == self.exchanges.len() {
            self.exchanges.push(self.prepare(names, arrays)?);
        }
        let Exchange { description, hash, levels, buffers, local_buffer, transfer, is_open, .. } =
            &mut self.exchanges[index];
        self.count += 1;
        self.history = self.history.wrapping_mul(0x0100_0000_01b3).wrapping_add(*hash);
        if self.count <= FIRST_COMPARED_EXCHANGES || self.count.is_power_of_two() {
            let what = format!("the arrays of their exchanges, which are here {description}");
            self.mpi.check_same(&self.history.to_le_bytes(), &what)?;
        }
        if std::mem::replace(is_open, true) {
            return Err(ArrayError::OpenExchange);
        }
        for ((direction, rank, border), buffer) in self.borders.iter().zip(buffers) {
            if let Some(memory) = border.in_place(levels, arrays) {
                transfer.add(*direction, *rank, memory);
                continue;
            }
            if *direction == Direction::Send {
                border.copy(Direction::Send, levels, arrays, buffer);
            }
            transfer.add(*direction, *rank, buffer);
        }
        // SAFETY: the buffers are never freed, and unused until `end`. The kernel leaves its arrays alone until then.
        unsafe { transfer.start(&self.mpi) };
        self.local_sent.copy(Direction::Send, levels, arrays, local_buffer);
        self.local_received.copy(Direction::Receive, levels, arrays, local_buffer);
        Ok(())
    }

    /// Completes all exchanges that have begun.
    pub fn end(&mut self, arrays: &mut NamedArrays) {
        for exchange in self.exchanges.iter_mut().filter(|exchange| exchange.is_open) {
            exchange.is_open = false;
            exchange.transfer.wait(&self.mpi);
            for ((direction, _, border), buffer) in self.borders.iter().zip(&mut exchange.buffers) {
                if *direction == Direction::Receive && border.in_place(&exchange.levels, arrays).is_none() {
                    border.copy(Direction::Receive, &exchange.levels, arrays, buffer);
                }
            }
        }
    }
}
