//! The grid file that ADCIRC (`fort.14`) and SCHISM (`hgrid.gr3`) share: a title, the numbers of elements and nodes, a
//! line for each node (`NUMBER X Y DEPTH`) and each element (`NUMBER COUNT NODES`), then the boundaries.

use super::{MeshGraph, cells_that_share_sides, check_mesh_size, polygon_sides};
use crate::cells::{CellCollector, CellValue};
use crate::{CellInterpretation, DomainError, DomainSelection};
use std::collections::BTreeMap;

/// The variables by which a selection chooses the cells.
pub const NODES_VARIABLE: &str = "nodes";
const ELEMENTS_VARIABLE: &str = "elements";
/// ADCIRC's types of boundaries whose lines pair the nodes on both sides of a weir.
const WEIR_TYPES: [f64; 5] = [4.0, 5.0, 24.0, 25.0, 64.0];

#[derive(Debug)]
pub struct CoastalGrid {
    /// x, y and depth of each node.
    nodes: Vec<[f64; 3]>,
    /// The nodes of each element, from 0.
    elements: Vec<Vec<u32>>,
    weir_pairs: Vec<(u32, u32)>,
    has_node_cells: bool,
}

impl CoastalGrid {
    /// Whether a file begins like such a grid. A METIS graph has only whole numbers.
    #[must_use]
    pub fn is_format_of(begin: &[u8]) -> bool {
        let [title, counts, node] = begin.split(|byte| *byte == b'\n').take(3).collect::<Vec<_>>()[..] else {
            return false;
        };
        let is_image = match title {
            [b'P', b'1'..=b'7', rest @ ..] => {
                rest.trim_ascii().first().is_none_or(|it| it.is_ascii_digit() || *it == b'#')
            }
            _ => false,
        };
        let is_graph = !node.contains(&b'.') && MeshGraph::looks_like_metis_graph(begin);
        // The second line of a mask has no count of nodes, which is above 1.
        let has_counts = matches!(leading_numbers(counts)[..], [_, nodes, ..] if nodes > 1.0);
        let has_numbers = has_counts && leading_numbers(node).len() >= 4;
        has_numbers && !is_image && !is_graph && !title.contains(&0)
    }

    /// # Errors
    /// Names the first line that is wrong.
    pub fn parse(text: &[u8], selection: &DomainSelection) -> Result<Self, DomainError> {
        let has_node_cells = match selection.variable.as_deref() {
            None | Some(ELEMENTS_VARIABLE) if selection.indices.is_empty() => false,
            Some(NODES_VARIABLE) if selection.indices.is_empty() => true,
            _ => {
                return Err(DomainError::Mesh(
                    "the cells of this grid are FILE:elements or FILE:nodes".to_owned(),
                ));
            }
        };
        let wrong = |line, what: &str| {
            DomainError::Mesh(format!("as a grid of ADCIRC or SCHISM: line {line}: {what}"))
        };
        let ended = || DomainError::Mesh("the file ends before its last element: copy it again".to_owned());
        let mut lines = (1..).zip(text.split(|byte| *byte == b'\n').map(leading_numbers)).skip(1);
        let [element_count, node_count, ..] = lines.next().ok_or_else(ended)?.1[..] else {
            return Err(ended());
        };
        let (mut nodes, mut elements, mut index_of) = (Vec::new(), Vec::new(), BTreeMap::new());
        for index in 0..check_mesh_size(node_count as u64)? {
            let (line, numbers) = lines.next().ok_or_else(ended)?;
            let [number, x, y, depth, ..] = numbers[..] else {
                return Err(wrong(line, "wanted NODE X Y DEPTH"));
            };
            index_of.insert(number as u64, index);
            nodes.push([x, y, depth]);
        }
        let index = |number: &f64| index_of.get(&(*number as u64)).copied();
        for _ in 0..check_mesh_size(element_count as u64)? {
            let (line, numbers) = lines.next().ok_or_else(ended)?;
            let count = numbers.get(1).filter(|count| [3.0, 4.0].contains(count));
            let corners = count.and_then(|count| numbers.get(2..2 + *count as usize));
            let corners = corners.ok_or_else(|| wrong(line, "wanted ELEMENT COUNT and 3 or 4 nodes"))?;
            elements.push(
                corners
                    .iter()
                    .map(index)
                    .collect::<Option<_>>()
                    .ok_or_else(|| wrong(line, "no such node"))?,
            );
        }
        let pairs = read_weir_pairs(&mut lines.map(|(_, numbers)| numbers)).unwrap_or_default();
        let weir_pairs = pairs.iter().filter_map(|(one, other)| index(one).zip(index(other))).collect();
        Ok(Self { nodes, elements, weir_pairs, has_node_cells })
    }

    /// Each cell's x, y and depth; an element has the means of its nodes.
    #[must_use]
    pub fn cell_values(&self) -> Vec<[f64; 3]> {
        let mean = |nodes: &Vec<u32>| {
            [0, 1, 2].map(|at| {
                nodes.iter().map(|it| self.nodes[*it as usize][at]).sum::<f64>() / nodes.len() as f64
            })
        };
        if self.has_node_cells { self.nodes.clone() } else { self.elements.iter().map(mean).collect() }
    }

    /// Weights and a condition apply to the depth.
    ///
    /// # Errors
    /// When there are no cells, or a depth is no weight.
    pub fn to_graph(
        &self,
        meaning: CellInterpretation,
        selection: &DomainSelection,
    ) -> Result<MeshGraph, DomainError> {
        let values = self.cell_values();
        let (cells, sides) = (values.len() as u32, || self.elements.iter().flat_map(|it| polygon_sides(it)));
        let pairs = match self.has_node_cells {
            true => sides().chain(self.weir_pairs.iter().copied()).collect(),
            false => cells_that_share_sides(&self.elements),
        };
        let mut mesh = MeshGraph::from_edge_pairs(cells, pairs)?;
        if cells > 0 && (meaning == CellInterpretation::Weights || selection.condition.is_some()) {
            let mut weights = CellCollector::for_field(cells, 1, meaning, selection.condition)?;
            (0..)
                .zip(values)
                .try_for_each(|(x, it)| weights.put(cells, x, 0, CellValue::from_field_number(it[2])))?;
            mesh.set_weights(&weights.finish(cells, 1)?);
        }
        Ok(mesh)
    }
}

/// Reads the open and the land boundaries. Each kind has a count, a total, and each boundary its length and type.
fn read_weir_pairs(lines: &mut impl Iterator<Item = Vec<f64>>) -> Option<Vec<(f64, f64)>> {
    let mut pairs = Vec::new();
    for is_land in [false, true] {
        let (count, _total) = (*lines.next()?.first()?, lines.next()?);
        for _ in 0..count as u64 {
            let head = lines.next()?;
            let is_weir = is_land && head.get(1).is_some_and(|kind| WEIR_TYPES.contains(kind));
            for _ in 0..*head.first()? as u64 {
                let line = lines.next()?;
                pairs.extend(line.first().copied().zip(line.get(1).copied()).filter(|_| is_weir));
            }
        }
    }
    Some(pairs)
}

/// The numbers at the start of a line, as Fortran reads them; a comment may follow.
fn leading_numbers(line: &[u8]) -> Vec<f64> {
    let line = line.split(|byte| b"!=".contains(byte)).next().unwrap_or_default();
    let words =
        line.split(|byte| byte.is_ascii_whitespace() || *byte == b',').filter(|word| !word.is_empty());
    let number = |word: &str| word.parse().or_else(|_| word.replace(['d', 'D'], "e").parse()).ok();
    words.map_while(|word| number(std::str::from_utf8(word).ok()?)).collect()
}
