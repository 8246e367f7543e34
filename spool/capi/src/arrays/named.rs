//! The arrays and scalars that a kernel has named.
//!
//! Unsafe because it keeps the kernel's pointers from one call to the next, as dcarrays(3) tells its user.
#![allow(unsafe_code)]

use super::cells::Span;
use super::header::ArrayShape;
use super::{ArrayError, Blocks};
use dc_spool::result::Dtype;
use std::collections::BTreeMap;

const NAME_BYTES_MAX: usize = 64;

/// The address and length of an array or a scalar that the kernel owns.
#[derive(Clone, Copy)]
pub struct Memory {
    address: usize,
    bytes: usize,
}

impl Memory {
    /// # Safety
    /// The memory can be read and written during each later call that names it, and no other thread changes it then.
    pub unsafe fn new(data: *mut u8, bytes: u64) -> Result<Self, ArrayError> {
        if data.is_null() || isize::try_from(bytes).is_err() {
            return Err(ArrayError::Argument("the pointer is null, or the length impossible"));
        }
        Ok(Self { address: data as usize, bytes: bytes as usize })
    }

    fn get(&self) -> &[u8] {
        // SAFETY: by the contract of `new`.
        unsafe { std::slice::from_raw_parts(self.address as *const u8, self.bytes) }
    }

    fn get_mut(&mut self) -> &mut [u8] {
        // SAFETY: by the contract of `new`.
        unsafe { std::slice::from_raw_parts_mut(self.address as *mut u8, self.bytes) }
    }
}

/// One level of one array.
#[derive(Clone, Copy)]
pub struct Level {
    array: usize,
    number: usize,
    pub cell_bytes: usize,
}

struct OwnBlock {
    /// The rows and columns of one level, with the halo, and their product.
    shape: [usize; 2],
    cells: usize,
    packing: Vec<Span>,
    /// The memory of each array that was named for this block.
    arrays: Vec<Option<Memory>>,
}

pub struct NamedArrays {
    blocks: Vec<OwnBlock>,
    shapes: Vec<ArrayShape>,
    scalars: BTreeMap<String, Memory>,
}

/// Names become those of NetCDF variables.
fn check_name(name: &str) -> Result<(), ArrayError> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_plain && name.starts_with(char::is_alphabetic) && name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(ArrayError::Name(name.to_owned()))
}

pub fn split_names(names: &str) -> impl Iterator<Item = &str> {
    names.split([' ', ',']).filter(|name| !name.is_empty())
}

/// Some of the named arrays, in the order in which a call has listed them.
#[derive(Default)]
pub struct Selection {
    pub shapes: Vec<ArrayShape>,
    pub levels: Vec<Level>,
}

impl Selection {
    pub fn describe(&self) -> String {
        Vec::from_iter(self.shapes.iter().map(ArrayShape::to_string)).join(", ")
    }

    /// Arrays of other types or levels would be mixed up in silence.
    pub fn check_same_in_all_ranks(&self, mpi: &super::KernelMpi) -> Result<(), ArrayError> {
        let text = self.describe();
        mpi.check_same(text.as_bytes(), &format!("the arrays, which are here {text}"))
    }
}

impl NamedArrays {
    pub fn new(blocks: &Blocks) -> Self {
        let layout = blocks.layout();
        let mut own = Vec::new();
        for placed in blocks.own() {
            let [rows, columns] = layout.shape(placed.block);
            own.push(OwnBlock {
                shape: [rows, columns],
                cells: rows * columns,
                packing: layout.packing(placed.block),
                arrays: Vec::new(),
            });
        }
        Self { blocks: own, shapes: Vec::new(), scalars: BTreeMap::new() }
    }

    /// Names an array of one of this rank's blocks, or gives a name other memory.
    pub fn name_array(
        &mut self,
        block: usize,
        name: &str,
        dtype: Dtype,
        values_per_cell: u32,
        memory: Memory,
    ) -> Result<(), ArrayError> {
        check_name(name)?;
        let values = (memory.bytes / dtype.bytes()) as u64;
        let of_level = (self.blocks[block].cells as u64).saturating_mul(values_per_cell.into());
        if values == 0 || !values.is_multiple_of(of_level) {
            return Err(ArrayError::Size { name: name.to_owned(), values, of_level });
        }
        let shape = ArrayShape::new(name, dtype, values_per_cell as usize, (values / of_level) as usize);
        let index = self.shapes.iter().position(|known| known.name == name).unwrap_or(self.shapes.len());
        if self.is_scalar(name) || matches!(self.shapes.get(index), Some(known) if *known != shape) {
            return Err(ArrayError::Reshaped(shape.name));
        }
        if index == self.shapes.len() {
            self.shapes.push(shape);
            self.blocks.iter_mut().for_each(|block| block.arrays.push(None));
        }
        self.blocks[block].arrays[index] = Some(memory);
        Ok(())
    }

    pub fn name_scalar(&mut self, name: &str, memory: Memory) -> Result<(), ArrayError> {
        check_name(name)?;
        if self.shapes.iter().any(|shape| shape.name == name) {
            return Err(ArrayError::Reshaped(name.to_owned()));
        }
        self.scalars.insert(name.to_owned(), memory);
        Ok(())
    }

    pub fn shape(&self, block: usize) -> [usize; 2] {
        self.blocks[block].shape
    }

    pub fn is_scalar(&self, name: &str) -> bool {
        self.scalars.contains_key(name)
    }

    pub fn scalar(&self, name: &str) -> &[u8] {
        self.scalars[name].get()
    }

    pub fn set_scalar(&mut self, name: &str, value: &[u8]) {
        if let Some(memory) = self.scalars.get_mut(name) {
            memory.get_mut().copy_from_slice(value);
        }
    }

    pub fn select<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Result<Selection, ArrayError> {
        let mut selection = Selection::default();
        for name in names {
            let found = self.shapes.iter().position(|shape| shape.name == name);
            let is_everywhere =
                |array: &usize| self.blocks.iter().all(|block| block.arrays[*array].is_some());
            let array = found.filter(is_everywhere).ok_or_else(|| ArrayError::Unknown(name.to_owned()))?;
            let shape = &self.shapes[array];
            if selection.shapes.contains(shape) {
                return Err(ArrayError::Repeated(name.to_owned()));
            }
            let cell_bytes = shape.cell_bytes();
            selection.levels.extend((0..shape.levels).map(|number| Level { array, number, cell_bytes }));
            selection.shapes.push(shape.clone());
        }
        Ok(selection)
    }

    /// A level of a block with its halo.
    pub fn level_mut(&mut self, block: usize, level: Level) -> &mut [u8] {
        let OwnBlock { cells, arrays, .. } = &mut self.blocks[block];
        let whole = arrays[level.array].as_mut().map(Memory::get_mut).unwrap_or_default();
        &mut whole[level.bytes_in_array(*cells)]
    }

    /// The values of a block's effective cells.
    pub fn pack(&self, block: usize, level: Level) -> Vec<u8> {
        let OwnBlock { cells, arrays, packing, .. } = &self.blocks[block];
        let whole = arrays[level.array].as_ref().map(Memory::get).unwrap_or_default();
        let values = &whole[level.bytes_in_array(*cells)];
        let mut packed = Vec::with_capacity(values.len());
        for span in packing {
            packed.extend_from_slice(&values[span.source_bytes(level.cell_bytes)]);
        }
        packed
    }

    /// Turns spans that lead to a block's packed cells into spans that lead into its arrays.
    pub fn spans_into_array(&self, block: usize, spans: &[Span]) -> Vec<Span> {
        let packing = &self.blocks[block].packing;
        let mut direct = Vec::new();
        for span in spans {
            let packed = span.target..span.target + span.cells;
            let first = packing.partition_point(|run| run.target + run.cells <= packed.start);
            for run in packing[first..].iter().map_while(|run| run.within(&packed)) {
                direct.push(Span { source: span.source + run.target, target: run.source, cells: run.cells });
            }
        }
        direct
    }

    pub fn unpack(&mut self, block: usize, level: Level, packed: &[u8]) {
        let packing = std::mem::take(&mut self.blocks[block].packing);
        let values = self.level_mut(block, level);
        for span in &packing {
            values[span.source_bytes(level.cell_bytes)]
                .copy_from_slice(&packed[span.target_bytes(level.cell_bytes)]);
        }
        self.blocks[block].packing = packing;
    }
}

impl Level {
    fn bytes_in_array(self, cells: usize) -> std::ops::Range<usize> {
        let bytes = cells * self.cell_bytes;
        self.number * bytes..(self.number + 1) * bytes
    }
}
