//! A subtask: the unit of work, its cost in effective cells, its block of the domain or its arguments.

use crate::SubtaskArgs;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A rectangle of a grid: columns `x0 ≤ x < x1`, rows `y0 ≤ y < y1`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct GridBlock {
    pub x0: u32,
    pub y0: u32,
    /// The column after the last.
    pub x1: u32,
    /// The row after the last.
    pub y1: u32,
}

impl GridBlock {
    #[must_use]
    pub fn width(&self) -> u32 {
        self.x1 - self.x0
    }

    #[must_use]
    pub fn height(&self) -> u32 {
        self.y1 - self.y0
    }

    /// Cells of the rectangle, effective or not.
    #[must_use]
    pub fn area(&self) -> u64 {
        u64::from(self.width()) * u64::from(self.height())
    }
}

impl fmt::Display for GridBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.x0, self.y0, self.x1, self.y1)
    }
}

/// The unit of work. A subtask's id is its position in the job's list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subtask {
    /// The name from the user's list; an unnamed subtask is shown by its number.
    pub name: Option<Box<str>>,
    /// Cost in effective cells; 0 means that there is nothing to do.
    pub cells: u64,
    /// Required cores; at least 1.
    pub cores: u32,
    /// Required memory, in bytes. 0 means unknown: the subtask does not wait for memory.
    pub mem_bytes: u64,
    /// The subtask's block, if it was cut from a domain.
    pub block: Option<GridBlock>,
    /// Arguments after the kernel's own, as bytes.
    pub args: SubtaskArgs,
}

impl Subtask {
    /// A subtask with this cost, without a name or a block.
    #[must_use]
    pub fn unnamed(cells: u64, cores: u32) -> Self {
        Self { name: None, cells, cores, mem_bytes: 0, block: None, args: SubtaskArgs::default() }
    }

    /// The subtask's name, or else its number.
    #[must_use]
    pub fn display_name(&self, id: crate::SubtaskId) -> String {
        self.name.as_deref().map_or_else(|| id.to_string(), str::to_owned)
    }
}
