//! The description of a saved state. It is stored as JSON, so no field may be renamed: docs/formats/spool-format.md.

use super::Blocks;
use super::borders::Timing;
use dc_model::{GridBlock, SubtaskId};
use dc_spool::result::Dtype;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A block whose cells are in the file of a subtask.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SavedBlock([u32; 5]);

impl SavedBlock {
    pub fn new(subtask: u32, block: GridBlock) -> Self {
        Self([subtask, block.x0, block.y0, block.x1, block.y1])
    }

    pub fn of_computed(blocks: &Blocks) -> Vec<Self> {
        blocks.computed().iter().map(|placed| Self::new(placed.subtask.0, placed.block)).collect()
    }

    pub fn subtask(self) -> SubtaskId {
        SubtaskId(self.0[0])
    }

    pub fn block(self) -> GridBlock {
        let [_, x0, y0, x1, y1] = self.0;
        GridBlock { x0, y0, x1, y1 }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ArrayShape {
    pub name: String,
    /// numpy's code, such as `f8`.
    pub dtype: String,
    pub values_per_cell: usize,
    pub levels: usize,
}

impl ArrayShape {
    pub fn new(name: &str, dtype: Dtype, values_per_cell: usize, levels: usize) -> Self {
        Self { name: name.to_owned(), dtype: dtype.to_string(), values_per_cell, levels }
    }

    /// The bytes of a cell in one level.
    pub fn cell_bytes(&self) -> usize {
        Dtype::parse(&self.dtype).unwrap_or(Dtype::U1).bytes() * self.values_per_cell
    }
}

impl fmt::Display for ArrayShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}", self.name, self.dtype)?;
        if self.levels > 1 {
            write!(f, ", {} levels", self.levels)?;
        }
        if self.values_per_cell > 1 {
            write!(f, ", {} values in a cell", self.values_per_cell)?;
        }
        write!(f, ")")
    }
}

/// The snapshots of one attempt that count. Its files may have later ones, which were computed again.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SnapshotSeries {
    pub attempt: u32,
    pub pieces: Vec<SavedBlock>,
    pub steps: Vec<u64>,
}

#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
pub struct SnapshotIndex {
    pub arrays: Vec<ArrayShape>,
    pub series: Vec<SnapshotSeries>,
}

#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
pub struct StateHeader {
    pub step: u64,
    /// The step at which the job began.
    pub first_step: u64,
    pub cells_hash: u64,
    pub arrays: Vec<ArrayShape>,
    pub scalars: BTreeMap<String, Vec<u8>>,
    pub pieces: Vec<SavedBlock>,
    pub snapshots: SnapshotIndex,
    pub timings: Vec<Timing>,
    /// In the state of a finished run: how the names of its files begin.
    pub file_prefix: String,
    /// In the state of a finished run on a mesh: the number of cells in each piece.
    pub mesh_cells: Vec<usize>,
    /// Identifies the coordinates of the domain's file, if it has any and the job saves its last state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordinates_hash: Option<u64>,
}

impl StateHeader {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Lists the arrays and scalars. States with the same list can replace each other.
    pub fn contents(&self) -> String {
        let mut words = Vec::from_iter(self.arrays.iter().map(ArrayShape::to_string));
        words.extend(self.scalars.iter().map(|(name, value)| format!("{name} ({} bytes)", value.len())));
        words.join(", ")
    }

    pub fn file_name(&self, subtask: SubtaskId) -> String {
        format!("{}-{subtask}", self.file_prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_text_stays_the_same() {
        let text = concat!(
            r#"{"step":9,"first_step":2,"cells_hash":7,"arrays":[{"name":"u","dtype":"f8","values_per_cell":1,"levels":3}],"#,
            r#""scalars":{"t":[1,0]},"pieces":[[0,1,2,3,4]],"snapshots":{"arrays":[],"series":[{"attempt":1,"pieces":[],"#,
            r#""steps":[5]}]},"timings":[[[[0,1,2,3,4],80]]],"file_prefix":"p","mesh_cells":[4]}"#
        );
        let header: StateHeader = serde_json::from_str(text).unwrap();
        assert_eq!(header.contents(), "u (f8, 3 levels), t (2 bytes)");
        assert_eq!(header.encode(), text.as_bytes());
    }
}
