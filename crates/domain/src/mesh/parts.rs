//! A partitioned mesh as a domain of one row, in which each part is a block. The job keeps it as a NetCDF file
//! (docs/formats/spool-format.md), so that neither a resume nor a node partitions again.

use super::Mesh;
use super::connectivity::numbers;
use crate::netcdf::{Attribute, Header, Type, Variable};
use crate::{Dataset, Domain, DomainError, Selection};
use dc_model::Block;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

const COST: &str = "dc_cost";
const CELL: &str = "dc_cell";
const ORIGIN: [&str; 3] = ["source", "source_selection", "source_hash"];

#[derive(Debug)]
pub struct Parts {
    pub file: Vec<u8>,
    /// One block for the effective cells of each part that has any. A part's other cells follow its block.
    pub blocks: Vec<Block>,
}

/// The user's mesh file that was partitioned.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Origin {
    pub path: PathBuf,
    pub selection: String,
    /// The file's hash; empty if the mesh came from a pipe.
    pub hash: String,
}

impl Parts {
    /// Encodes a partition; `part_of` holds the part of each cell.
    #[must_use]
    pub fn new(mesh: &Mesh, part_of: &[u32], origin: &Origin) -> Self {
        let mut order: Vec<u32> = (0..mesh.weights.len() as u32).collect();
        let key = |cell: &u32| (part_of[*cell as usize], mesh.weights[*cell as usize] == 0);
        order.sort_by_key(key);
        let (mut blocks, mut x0) = (Vec::new(), 0);
        for cells in order.chunk_by(|one, other| key(one) == key(other)) {
            let x1 = x0 + cells.len() as u32;
            blocks.extend((!key(&cells[0]).1).then_some(Block { x0, y0: 0, x1, y1: 1 }));
            x0 = x1;
        }
        let mut header = Header::new([("row", 1), ("position", order.len() as u64)]);
        let texts = [origin.path.as_os_str().as_bytes(), origin.selection.as_bytes(), origin.hash.as_bytes()];
        for (name, text) in ORIGIN.into_iter().zip(texts) {
            header.attributes.push(Attribute { bytes: text.to_vec(), ..Attribute::of_text(name, "") });
        }
        header.variables.push(Variable::new(CELL, Type::Int, vec![1], Vec::new()));
        header.variables.push(Variable::new(COST, Type::Double, vec![0, 1], Vec::new()));
        header.settle();
        let mut file = header.encode();
        file.extend(order.iter().flat_map(|cell| cell.to_be_bytes()));
        file.extend(order.iter().flat_map(|cell| f64::from(mesh.weights[*cell as usize]).to_be_bytes()));
        Self { file, blocks }
    }

    /// The selection of the domain within a partitioned mesh's file.
    #[must_use]
    pub fn selection() -> Selection {
        Selection { variable: Some(COST.to_owned()), ..Selection::default() }
    }

    /// Loads the cell order from a partitioned mesh's file into `domain`.
    ///
    /// # Errors
    /// The file does not list each cell exactly once.
    pub fn order(data: &mut dyn Dataset, domain: &mut Domain) -> Result<(), DomainError> {
        let damaged = || DomainError::Mesh("the parts of the mesh are damaged".to_owned());
        let variable = data.header().variable(CELL).cloned().ok_or_else(damaged)?;
        let order = numbers(data, &variable, |cell| cell as u32)?;
        let mut is_free = vec![true; order.len()];
        let is_once = order.iter().all(|cell| is_free.get_mut(*cell as usize).is_some_and(std::mem::take));
        if !is_once || (order.len(), 1) != (domain.nx() as usize, domain.ny()) {
            return Err(damaged());
        }
        domain.order = Some(order);
        Ok(())
    }
}

impl Origin {
    /// Reads the origin from the header of a partitioned mesh's file.
    #[must_use]
    pub fn of(header: &Header) -> Option<Self> {
        let [path, selection, hash] = ORIGIN.map(|name| header.attributes.iter().find(|it| it.name == name));
        Some(Self {
            path: OsStr::from_bytes(&path?.bytes).into(),
            selection: selection?.text()?,
            hash: hash?.text()?,
        })
    }
}
