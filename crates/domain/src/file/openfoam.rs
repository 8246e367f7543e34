//! OpenFOAM's `polyMesh` directory, in text or binary, compressed or not. `owner` has a cell for each face, and
//! `neighbour` the other cell of each inner face.

use crate::DomainError;
use crate::mesh::MeshGraph;
use dc_model::syntax::escape::escaped;
use dc_sys::files::{read_at_most, read_open_input};
use std::fs::File;
use std::path::{Path, PathBuf};

/// The file `owner` of the mesh in a case's directory, in its `constant` or in `polyMesh`.
#[must_use]
pub fn find_openfoam_mesh(directory: &Path) -> Option<PathBuf> {
    ["constant/polyMesh", "polyMesh", ""].iter().find_map(|below| find_file(&directory.join(below), "owner"))
}

fn find_file(directory: &Path, name: &str) -> Option<PathBuf> {
    [name.to_owned(), format!("{name}.gz")]
        .map(|name| directory.join(name))
        .into_iter()
        .find(|it| it.is_file())
}

/// The directory of the mesh whose file `owner` this is.
pub(super) fn mesh_directory(owner: &Path) -> Option<&Path> {
    let is_owner = owner.file_name().is_some_and(|name| name == "owner" || name == "owner.gz");
    owner.parent().filter(|directory| is_owner && find_file(directory, "neighbour").is_some())
}

pub(super) fn read_graph(directory: &Path) -> Result<MeshGraph, DomainError> {
    let (owners, neighbours) = (read_labels(directory, "owner")?, read_labels(directory, "neighbour")?);
    let cells = owners.iter().chain(&neighbours).max().map_or(0, |last| u64::from(*last) + 1);
    if neighbours.len() > owners.len() || cells > owners.len() as u64 {
        return Err(DomainError::Mesh("owner and neighbour are not of one mesh: run checkMesh".to_owned()));
    }
    MeshGraph::from_edge_pairs(cells as u32, owners.into_iter().zip(neighbours).collect())
}

/// The mean of the corners of each cell's faces.
pub(super) fn read_cell_centres(directory: &Path, cells: usize) -> Result<Vec<[f64; 3]>, DomainError> {
    let mut file = FoamFile::read(directory, "points")?;
    let points = file.list(3, true).ok_or_else(|| file.damaged())?;
    let mut file = FoamFile::read(directory, "faces")?;
    let faces = file.faces().ok_or_else(|| file.damaged())?;
    let mut sums = vec![([0.0; 3], 0.0); cells];
    for name in ["owner", "neighbour"] {
        for (cell, face) in read_labels(directory, name)?.into_iter().zip(&faces) {
            let Some((sum, count)) = sums.get_mut(cell as usize) else { continue };
            for point in face.iter().filter_map(|at| points.as_chunks::<3>().0.get(*at as usize)) {
                (*sum, *count) = ([0, 1, 2].map(|at| sum[at] + point[at]), *count + 1.0);
            }
        }
    }
    Ok(sums.into_iter().map(|(sum, count)| sum.map(|it| it / count)).collect())
}

fn read_labels(directory: &Path, name: &str) -> Result<Vec<u32>, DomainError> {
    let mut file = FoamFile::read(directory, name)?;
    let labels = file.list(1, false).ok_or_else(|| file.damaged())?;
    // Old versions give outer faces the neighbour -1.
    Ok(labels.into_iter().take_while(|label| *label >= 0.0).map(|label| label as u32).collect())
}

/// The lists of a mesh shrink by far less than this. What grows more is no mesh, and would only fill the memory.
const COMPRESSION_RATIO_MAX: u64 = 100;
/// So much is unpacked from a file of any length.
const UNPACKED_BYTES_MIN: u64 = 64 << 20;

struct FoamFile {
    path: PathBuf,
    bytes: Vec<u8>,
    /// The offset of the next word.
    at: usize,
    /// The words of the dictionary `FoamFile`, joined by blanks.
    header: String,
}

impl FoamFile {
    fn read(directory: &Path, name: &str) -> Result<Self, DomainError> {
        let path = find_file(directory, name).unwrap_or_else(|| directory.join(name));
        let read = File::open(&path).and_then(|file| {
            let stored_bytes = file.metadata()?.len();
            match path.extension() {
                Some(_) => {
                    let bytes_max =
                        stored_bytes.saturating_mul(COMPRESSION_RATIO_MAX).max(UNPACKED_BYTES_MIN);
                    read_at_most(flate2::read::GzDecoder::new(file), bytes_max)
                }
                None => read_open_input(&file, stored_bytes),
            }
        });
        let bytes = read
            .map_err(|error| DomainError::Unreadable(format!("cannot read {}: {error}", escaped(&path))))?;
        let mut file = Self { path, bytes, at: 0, header: String::new() };
        let words = std::iter::from_fn(|| file.word().filter(|word| *word != "}").map(str::to_owned));
        file.header = words.collect::<Vec<_>>().join(" ");
        Ok(file)
    }

    fn damaged(&self) -> DomainError {
        let path = escaped(&self.path);
        DomainError::Mesh(format!("{path} is not a list of OpenFOAM's at byte {}: run checkMesh", self.at))
    }

    /// The next bracket, or the text up to one or to a blank. Skips comments.
    fn word(&mut self) -> Option<&str> {
        loop {
            let rest = self.bytes.get(self.at..)?;
            let until =
                |end: &[u8]| rest.windows(end.len()).position(|it| it == end).map(|at| at + end.len());
            self.at += match rest {
                [b'/', b'/', ..] => until(b"\n")?,
                [b'/', b'*', ..] => until(b"*/")?,
                [byte, ..] if byte.is_ascii_whitespace() => 1,
                _ => break,
            };
        }
        let rest = &self.bytes[self.at..];
        let length =
            rest.iter().position(|it| it.is_ascii_whitespace() || b"(){}".contains(it)).unwrap_or(rest.len());
        self.at += length.max(1);
        std::str::from_utf8(rest.get(..length.max(1))?).ok()
    }

    fn number(&mut self) -> Option<f64> {
        loop {
            match self.word()? {
                "(" | ")" => {}
                word => return word.parse().ok(),
            }
        }
    }

    /// Reads a list whose entries have `width` numbers each: labels, or with `are_scalars` floats.
    fn list(&mut self, width: usize, are_scalars: bool) -> Option<Vec<f64>> {
        let count =
            (self.number()? as usize).checked_mul(width).filter(|count| *count <= self.bytes.len())?;
        if count == 0 {
            return Some(Vec::new());
        }
        if self.word()? == "{" {
            return Some(vec![self.number()?; count]);
        }
        if !self.header.contains("format binary") {
            return (0..count).map(|_| self.number()).collect();
        }
        let is_wide = self.has_wide_numbers(count, are_scalars)?;
        let values = self.bytes.get(self.at..)?.get(..count * if is_wide { 8 } else { 4 })?;
        self.at += values.len();
        let (narrow, wide) = (values.as_chunks::<4>().0.iter(), values.as_chunks::<8>().0.iter());
        (!self.header.contains("MSB")).then(|| match (are_scalars, is_wide) {
            (true, true) => wide.map(|it| f64::from_le_bytes(*it)).collect(),
            (true, false) => narrow.map(|it| f32::from_le_bytes(*it).into()).collect(),
            (false, true) => wide.map(|it| i64::from_le_bytes(*it) as f64).collect(),
            (false, false) => narrow.map(|it| i32::from_le_bytes(*it).into()).collect(),
        })
    }

    /// Whether the binary list that begins here has numbers of 8 bytes or of 4. The releases of openfoam.org do not say
    /// that in the header, so the place of the closing bracket decides. `None` if it is at neither.
    fn has_wide_numbers(&self, count: usize, are_scalars: bool) -> Option<bool> {
        let rest = self.bytes.get(self.at..)?;
        let key = if are_scalars { "scalar=" } else { "label=" };
        let may_have = |bytes: usize| {
            let fits_header =
                !self.header.contains(key) || self.header.contains(&format!("{key}{}", 8 * bytes));
            fits_header && rest.get(count * bytes) == Some(&b')')
        };
        // A byte of a number may look like the bracket, but two narrow labels make a huge wide one.
        let is_label = |bytes: &[u8; 8]| (-1..=i64::from(u32::MAX)).contains(&i64::from_le_bytes(*bytes));
        if may_have(8) && (are_scalars || rest[..count * 8].as_chunks::<8>().0.iter().all(is_label)) {
            return Some(true);
        }
        if may_have(4) { Some(false) } else { None }
    }

    /// The points of each face: a list of lists, or a list of offsets into a second one.
    fn faces(&mut self) -> Option<Vec<Vec<f64>>> {
        if !self.header.contains("faceCompactList") {
            return (0..self.number()? as usize).map(|_| self.list(1, false)).collect();
        }
        let (offsets, points) = (self.list(1, false)?, self.list(1, false)?);
        offsets
            .windows(2)
            .map(|ends| Some(points.get(ends[0] as usize..ends[1] as usize)?.to_vec()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn width_of_binary_numbers_is_found_without_the_header() {
        let read = |numbers: Vec<u8>, are_scalars| {
            let bytes = [b"2(", &numbers[..], b")\n2(1 22)\n"].concat();
            let mut file =
                FoamFile { path: PathBuf::new(), bytes, at: 0, header: "format binary;".to_owned() };
            file.list(1, are_scalars)
        };
        // 41 is the code of the closing bracket, so each list of labels has one at both places.
        let expected = Some(vec![7.0, 41.0]);
        assert_eq!(read([7, 41].map(i64::to_le_bytes).concat(), false), expected);
        assert_eq!(read([7, 41].map(i32::to_le_bytes).concat(), false), expected);
        assert_eq!(read([7.0, 41.0].map(f64::to_le_bytes).concat(), true), expected);
        assert_eq!(read(vec![0; 12], false), None);
    }
}
