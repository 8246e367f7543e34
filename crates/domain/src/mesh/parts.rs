//! A partitioned mesh as a domain of one row, in which each part is a block. The job keeps it as a NetCDF file
//! (docs/formats/spool-format.md), so that neither a resume nor a node partitions again.

use super::connectivity::read_all_values;
use super::{MeshGraph, MeshHalo};
use crate::netcdf::{NetCdfAttribute, NetCdfDimension, NetCdfHeader, NetCdfType, NetCdfVariable};
use crate::{ArrayDataset, Domain, DomainError, DomainSelection};
use dc_model::GridBlock;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

const COST_VARIABLE: &str = "dc_cost";
const CELL_VARIABLE: &str = "dc_cell";
/// With a halo: its number of rings, and the mesh's graph.
const HALO_ATTRIBUTE: &str = "halo";
const GRAPH_VARIABLES: [&str; 2] = ["dc_offset", "dc_neighbour"];
const LEARNS_ATTRIBUTE: &str = "learns_cost";
const ORIGIN_ATTRIBUTES: [&str; 3] = ["source", "source_selection", "source_hash"];

#[derive(Debug)]
pub struct PartitionedMesh {
    pub file: Vec<u8>,
    /// One block for the effective cells of each part that has any. A part's other cells follow its block.
    pub blocks: Vec<GridBlock>,
}

/// The user's mesh file that was partitioned.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MeshOrigin {
    pub path: PathBuf,
    pub selection: String,
    /// The file's hash; empty if the mesh came from a pipe.
    pub hash: String,
    /// Whether the job's times are kept for each cell.
    pub learns_cost: bool,
}

/// What a partitioned mesh has beyond a grid of one row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MeshParts {
    /// Each position's cell in the mesh. A part's cells are together.
    pub order: Vec<u32>,
    pub halo: Option<MeshHalo>,
    pub origin: Option<MeshOrigin>,
}

impl PartitionedMesh {
    /// Encodes a partitioned mesh as a NetCDF file; `part_of` holds the part of each cell, and `halo` counts rings.
    #[must_use]
    pub fn new(mesh: &MeshGraph, part_of: &[u32], origin: &MeshOrigin, halo: u16) -> Self {
        let mut order: Vec<u32> = (0..mesh.weights.len() as u32).collect();
        let key = |cell: &u32| (part_of[*cell as usize], mesh.weights[*cell as usize] == 0);
        order.sort_by_key(key);
        let (mut blocks, mut x0) = (Vec::new(), 0);
        for cells in order.chunk_by(|one, other| key(one) == key(other)) {
            let x1 = x0 + cells.len() as u32;
            blocks.extend((!key(&cells[0]).1).then_some(GridBlock { x0, y0: 0, x1, y1: 1 }));
            x0 = x1;
        }
        let mut header = NetCdfHeader::new([("row", 1), ("position", order.len() as u64)]);
        let texts = [origin.path.as_os_str().as_bytes(), origin.selection.as_bytes(), origin.hash.as_bytes()];
        for (name, text) in ORIGIN_ATTRIBUTES.into_iter().zip(texts) {
            header
                .attributes
                .push(NetCdfAttribute { bytes: text.to_vec(), ..NetCdfAttribute::from_text(name, "") });
        }
        header.variables.push(NetCdfVariable::new(CELL_VARIABLE, NetCdfType::Int, vec![1], Vec::new()));
        header.variables.push(NetCdfVariable::new(COST_VARIABLE, NetCdfType::Double, vec![0, 1], Vec::new()));
        header
            .attributes
            .extend(origin.learns_cost.then(|| NetCdfAttribute::from_text(LEARNS_ATTRIBUTE, "yes")));
        let has_halo = halo > 0 && !mesh.neighbours.is_empty();
        header
            .attributes
            .extend(has_halo.then(|| NetCdfAttribute::from_numbers(HALO_ATTRIBUTE, [halo.into()])));
        let graph = if has_halo { &[&mesh.neighbour_offsets, &mesh.neighbours][..] } else { &[] };
        for (name, values) in GRAPH_VARIABLES.into_iter().zip(graph) {
            header.variables.push(NetCdfVariable::new(
                name,
                NetCdfType::Int,
                vec![header.dimensions.len()],
                Vec::new(),
            ));
            header.dimensions.push(NetCdfDimension { name: name.to_owned(), length: values.len() as u64 });
        }
        header.choose_version_and_offsets();
        let mut file = header.encode();
        file.extend(order.iter().flat_map(|cell| cell.to_be_bytes()));
        file.extend(order.iter().flat_map(|cell| f64::from(mesh.weights[*cell as usize]).to_be_bytes()));
        file.extend(graph.iter().copied().flatten().flat_map(|number| number.to_be_bytes()));
        Self { file, blocks }
    }

    /// The selection of the domain within a partitioned mesh's file.
    #[must_use]
    pub fn selection() -> DomainSelection {
        DomainSelection { variable: Some(COST_VARIABLE.to_owned()), ..DomainSelection::default() }
    }

    /// Loads the cell order, the halo and the origin from a partitioned mesh's file into `domain`.
    ///
    /// # Errors
    /// The file does not list each cell exactly once.
    pub fn load_parts(data: &mut dyn ArrayDataset, domain: &mut Domain) -> Result<(), DomainError> {
        let damaged = || DomainError::Mesh("the parts of the mesh are damaged".to_owned());
        let origin = MeshOrigin::from_header(data.header()).filter(|origin| !origin.hash.is_empty());
        let rings = data
            .header()
            .attributes
            .iter()
            .find(|it| it.name == HALO_ATTRIBUTE)
            .and_then(|it| it.numbers().next());
        let mut read = |name: &str| {
            let variable = data.header().variable(name).cloned().ok_or_else(damaged)?;
            read_all_values(data, &variable, |cell| cell as u32)
        };
        let order = read(CELL_VARIABLE)?;
        let mut is_free = vec![true; order.len()];
        let is_once = order.iter().all(|cell| is_free.get_mut(*cell as usize).is_some_and(std::mem::take));
        if !is_once || (order.len(), 1) != (domain.nx() as usize, domain.ny()) {
            return Err(damaged());
        }
        let halo = rings.map(|rings| {
            let [neighbour_offsets, neighbours] = [read(GRAPH_VARIABLES[0])?, read(GRAPH_VARIABLES[1])?];
            let graph =
                MeshGraph { weights: Vec::new(), neighbour_offsets, neighbours, edge_weights: Vec::new() };
            Ok::<_, DomainError>(MeshHalo { rings: rings as u16, graph })
        });
        domain.mesh = Some(Box::new(MeshParts { order, halo: halo.transpose()?, origin }));
        Ok(())
    }
}

impl MeshOrigin {
    /// Reads which mesh file was partitioned from the header of a partitioned mesh's file.
    #[must_use]
    pub fn from_header(header: &NetCdfHeader) -> Option<Self> {
        let [path, selection, hash] =
            ORIGIN_ATTRIBUTES.map(|name| header.attributes.iter().find(|it| it.name == name));
        Some(Self {
            path: OsStr::from_bytes(&path?.bytes).into(),
            selection: selection?.text()?,
            hash: hash?.text()?,
            learns_cost: header.attributes.iter().any(|it| it.name == LEARNS_ATTRIBUTE),
        })
    }

    #[must_use]
    pub fn selection(&self) -> DomainSelection {
        DomainSelection::parse(&self.selection).unwrap_or_default()
    }
}
