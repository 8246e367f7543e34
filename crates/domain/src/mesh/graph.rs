//! METIS's graph files: `CELLS EDGES [FORMAT [WEIGHTS]]`, then a line for each cell with its size and weights, as far
//! as the digits of the format say so, and its neighbours from 1 on.

use super::{MeshGraph, check_mesh_size};
use crate::{CellInterpretation, DomainError};

impl MeshGraph {
    /// Whether a file begins like a METIS graph: with a comment, or with a line of two to four numbers.
    #[must_use]
    pub fn looks_like_metis_graph(begin: &[u8]) -> bool {
        let first = lines(begin).find(|line| !line.trim_ascii().is_empty()).unwrap_or_default();
        first.starts_with(b"%") || parse_numbers(first).is_ok_and(|header| (2..=4).contains(&header.len()))
    }

    /// # Errors
    /// Names the first line that is wrong.
    pub fn from_metis_graph(text: &[u8], meaning: CellInterpretation) -> Result<Self, DomainError> {
        let at = |line| move |what| DomainError::Graph { line, what };
        let mut lines = (1..).zip(lines(text)).filter(|(_, line)| !line.starts_with(b"%"));
        let (first, header) = lines.find(|(_, line)| !line.trim_ascii().is_empty()).unwrap_or((1, b""));
        let (cells, edges, format) = match parse_numbers(header).map_err(at(first))?[..] {
            [cells @ 1..=u32::MAX, edges] => (cells, edges, 0),
            [
                cells @ 1..=u32::MAX,
                edges,
                format @ (0 | 1 | 10 | 11 | 100 | 101 | 110 | 111),
                ref rest @ ..,
            ] => {
                if !matches!(rest, [] | [0 | 1]) {
                    return Err(at(first)("a cell has several weights; dc balances one".to_owned()));
                }
                (cells, edges, format)
            }
            _ => return Err(at(first)("the header should be CELLS EDGES [FORMAT]".to_owned())),
        };
        let [has_size, has_weight, has_edge_weights] = [100, 10, 1].map(|digit| format / digit % 10 == 1);
        if meaning == CellInterpretation::Weights && !has_weight {
            return Err(DomainError::NoWeights);
        }
        let mut mesh = Self {
            weights: Vec::new(),
            neighbour_offsets: vec![0],
            neighbours: Vec::new(),
            edge_weights: Vec::new(),
        };
        let mut line_of = Vec::new();
        for (line, text) in lines {
            let all = parse_numbers(text).map_err(at(line))?;
            if mesh.weights.len() == cells as usize {
                if all.is_empty() {
                    continue;
                }
                return Err(at(line)(format!("the header says {cells} cells, and more lines follow")));
            }
            let mut all = all.into_iter().skip(has_size.into());
            let weight = if has_weight { all.next() } else { Some(1) };
            let weight = weight.ok_or_else(|| at(line)("the cell's weight is missing".to_owned()))?;
            mesh.weights.push(if meaning == CellInterpretation::Mask { weight.min(1) } else { weight });
            line_of.push(line);
            while let Some(other) = all.next() {
                if !(1..=cells).contains(&other) || other as usize == mesh.weights.len() {
                    return Err(at(line)(format!("{other} is not another of the cells 1 to {cells}")));
                }
                mesh.neighbours.push(other - 1);
                if has_edge_weights {
                    let none = || at(line)(format!("the edge to {other} needs a weight above 0"));
                    mesh.edge_weights.push(all.next().filter(|weight| *weight > 0).ok_or_else(none)?);
                }
            }
            mesh.neighbour_offsets.push(check_mesh_size(mesh.neighbours.len() as u64)?);
        }
        if mesh.weights.len() < cells as usize {
            return Err(at(first)(format!(
                "the header says {cells} cells, the file has {}",
                mesh.weights.len()
            )));
        }
        // METIS may crash on other graphs.
        let mut sorted: Vec<(u32, u32, u32)> = mesh.edges().collect();
        sorted.sort_unstable();
        for (nth, &(one, other, weight)) in sorted.iter().enumerate() {
            let what = match sorted.binary_search(&(other, one, weight)) {
                Err(_) => "does not have the same edge",
                Ok(_) if sorted.get(nth + 1).is_some_and(|next| (next.0, next.1) == (one, other)) => {
                    "is listed twice"
                }
                Ok(_) => continue,
            };
            return Err(at(line_of[one as usize])(format!("the neighbour {} {what}", other + 1)));
        }
        if sorted.len() as u64 != 2 * u64::from(edges) {
            return Err(at(first)(format!(
                "the header says {edges} edges, the file has {}",
                sorted.len() / 2
            )));
        }
        check_mesh_size(cells.into()).map(|_| mesh)
    }
}

/// Splits a METIS graph file into lines. An empty line is a cell without neighbours, so the final line end does not
/// start another.
fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.strip_suffix(b"\n").unwrap_or(text).split(|byte| *byte == b'\n')
}

fn parse_numbers(line: &[u8]) -> Result<Vec<u32>, String> {
    let number = |word: &[u8]| {
        let parsed = std::str::from_utf8(word).ok().and_then(|word| word.parse().ok());
        let shown = || word.get(..20).unwrap_or(word).escape_ascii();
        parsed.ok_or_else(|| format!("'{}' is not a whole number from 0 to {}", shown(), u32::MAX))
    };
    line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).map(number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn graph_with_sizes_weights_and_isolated_cell_is_read() {
        let mesh = MeshGraph::from_metis_graph(
            b"% a\r\n3 1 111\r\n9 5 2 7\r\n% b\r\n9 0 1 7\r\n9 2\r\n\r\n",
            CellInterpretation::Auto,
        )
        .unwrap();
        assert_eq!((mesh.weights, mesh.neighbour_offsets), (vec![5, 0, 2], vec![0, 1, 2, 2]));
        assert_eq!((mesh.neighbours, mesh.edge_weights), (vec![1, 0], vec![7, 7]));
        assert_eq!(
            MeshGraph::from_metis_graph(b"3 1\n2\n1\n\n", CellInterpretation::Auto).unwrap().weights,
            [1, 1, 1]
        );
    }

    #[test]
    fn graph_errors_name_their_line() {
        for (text, reported) in [
            ("2 1\n2\n\n", "line 2: the neighbour 2 does not have the same edge"),
            ("2 2\n2 2\n1 1\n", "line 2: the neighbour 2 is listed twice"),
            ("2 1\n0\n1\n", "line 2: 0 is not another of the cells 1 to 2"),
            ("2 1\n2\n1.5\n", "line 3: '1.5' is not a whole number"),
            ("3 1\n2\n1\n", "line 1: the header says 3 cells, the file has 2"),
            ("2 2\n2\n1\n", "line 1: the header says 2 edges, the file has 1"),
            ("2 1\n2\n1\n1\n", "line 4: the header says 2 cells, and more"),
            ("2 1 10 2\n1 1 2\n1 1 1\n", "line 1: a cell has several weights"),
            ("4000000000 0\n", "the file has 0"),
        ] {
            let error = MeshGraph::from_metis_graph(text.as_bytes(), CellInterpretation::Auto)
                .unwrap_err()
                .to_string();
            assert!(error.contains(reported), "{error}");
        }
    }
}
