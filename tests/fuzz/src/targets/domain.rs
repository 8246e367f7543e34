//! Fuzz targets for masks and weights: PBM, PGM, .npy, NetCDF and ESRI ASCII grids. The first input byte chooses the
//! selection, the interpretation of values, and the chunk boundaries.

use super::netcdf;
use crate::random::FuzzRng;
use dc_domain::mesh::{CoastalGrid, MeshGraph};
use dc_domain::netcdf::NetCdfVersion;
use dc_domain::npy::{MAGIC_AND_VERSION_BYTES, NpyHeader, dictionary_bytes, prefix_bytes};
use dc_domain::{CellInterpretation, Domain, DomainError, DomainReader, DomainSelection};
use dc_model::GridBlock;

pub fn run(data: &[u8]) {
    let Some((selector, bytes)) = data.split_first() else { return };
    let meaning = [CellInterpretation::Auto, CellInterpretation::Mask, CellInterpretation::Weights]
        [usize::from(selector % 3)];
    let selection = ["", "v[0]", ">0", "v[1]:valid"][usize::from(selector / 3 % 4)];
    let selection = DomainSelection::parse(selection).expect("a selection");
    let coastal = CoastalGrid::parse(bytes, &selection).and_then(|grid| grid.to_graph(meaning, &selection));
    if let Ok(mesh) = MeshGraph::from_metis_graph(bytes, meaning).or(coastal) {
        assert!(mesh.neighbours.iter().all(|cell| (*cell as usize) < mesh.weights.len()));
        assert_eq!(mesh.neighbour_offsets.len(), mesh.weights.len() + 1);
    }
    let mut reader = DomainReader::new(meaning, selection.clone(), bytes.len() as u64);
    let whole = reader.push(bytes).and_then(|()| reader.finish());
    let cut = read_in_chunks(
        bytes,
        DomainReader::new(meaning, selection, bytes.len() as u64),
        u64::from(selector / 12),
    );
    assert_eq!(whole, cut, "the cuts of a file change nothing");
    let Ok((domain, _)) = whole else { return };

    assert!(domain.effective_cells() > 0 && domain.cost() >= domain.effective_cells());
    assert_eq!(domain.effective_cells_in(domain.full_block()), domain.effective_cells());
    assert_eq!(domain.cost_in(domain.full_block()), domain.cost());
    let cells = u64::from(domain.nx()) * u64::from(domain.ny());
    assert!(cells <= bytes.len() as u64 * 8, "a grid of {cells} cells in {} bytes", bytes.len());
    assert_runs_match_cells(&domain);
    let again = Domain::read_as(&encode_domain(&domain), CellInterpretation::Auto);
    assert!(domain.has_ineffective_zeros() || again == Ok(domain), "written and read again");
}

/// Reads the file in chunks of a few bytes.
fn read_in_chunks(
    bytes: &[u8],
    mut reader: DomainReader,
    seed: u64,
) -> Result<(Domain, DomainSelection), DomainError> {
    let random = &mut FuzzRng::new(seed);
    let mut rest = bytes;
    while !rest.is_empty() {
        let (piece, after) = rest.split_at((1 + random.below(40)).min(rest.len()));
        reader.push(piece)?;
        rest = after;
    }
    reader.finish()
}

fn assert_runs_match_cells(domain: &Domain) {
    let mut counted = 0;
    for y in 0..domain.ny().min(64) {
        let mut row = 0;
        let mut before = 0;
        for run in domain.effective_runs_in_row(y, 0..domain.nx()) {
            assert!(run.start >= before && run.start < run.end && run.end <= domain.nx());
            assert!(domain.is_effective(run.start, y) && domain.is_effective(run.end - 1, y));
            before = run.end;
            row += u64::from(run.end - run.start);
        }
        let block = GridBlock { x0: 0, y0: y, x1: domain.nx(), y1: y + 1 };
        assert_eq!(row, domain.effective_cells_in(block));
        counted += row;
    }
    assert!(domain.ny() > 64 || counted == domain.effective_cells());
}

/// The domain as a P4 file, or as .npy of 32 bits, which can hold every weight.
fn encode_domain(domain: &Domain) -> Vec<u8> {
    let (nx, ny) = (domain.nx(), domain.ny());
    if domain.is_mask() {
        let mut file = format!("P4\n{nx} {ny}\n").into_bytes();
        for y in 0..ny {
            for x0 in (0..nx).step_by(8) {
                let bit = |x: u32| u8::from(domain.is_effective(x, y)) << (7 - (x - x0));
                file.push((x0..(x0 + 8).min(nx)).fold(0, |byte, x| byte | bit(x)));
            }
        }
        return file;
    }
    let text = format!("{{'descr': '<u4', 'fortran_order': False, 'shape': ({ny}, {nx}), }}");
    let mut file = b"\x93NUMPY\x01\x00".to_vec();
    file.extend((text.len() as u16).to_le_bytes());
    file.extend(text.bytes());
    (0..ny).for_each(|y| (0..nx).for_each(|x| file.extend(domain.weight(x, y).to_le_bytes())));
    file
}

pub fn seeds() -> Vec<Vec<u8>> {
    let npy = |descr: &str, shape: &str, order: &str, values: &[u8]| {
        let text = format!("{{'descr': '{descr}', 'fortran_order': {order}, 'shape': {shape}, }}");
        [b"\x93NUMPY\x01\x00", &(text.len() as u16).to_le_bytes()[..], text.as_bytes(), values].concat()
    };
    let files: [&[u8]; 15] = [
        b"P1\n# a comment\n4 2\n0110\n1 0 0 1\n",
        b"P4\n9 2\n\xaa\x80\x55\x00",
        b"P2\n3 2\n300\n0 1 2\n 300 4 5\n",
        b"P5\n3 2\n255\n\x00\x01\x02\x03\x04\x05",
        b"P5 2 1 65535\n\x00\x01\xff\xff",
        &npy("|b1", "(2, 3)", "False", &[0, 1, 1, 0, 0, 1]),
        &npy("|u1", "(1, 3)", "False", &[0, 1, 255]),
        &npy("<i2", "(1, 2)", "True", &[1, 0, 2, 1]),
        &npy(">u4", "(2, 1)", "False", &[0, 0, 0, 1, 0, 1, 0, 0]),
        &npy("<i8", "(1, 1)", "False", &7u64.to_le_bytes()),
        &npy("<f8", "(1, 1)", "False", &1f64.to_le_bytes()),
        b"ncols 3\r\nnrows 2\r\ncellsize 0.5\r\nNODATA_value -9\r\n1 0 -9\r\n2.5 3 4\r\n",
        b"NROWS 1 NCOLS 2\n0 1",
        &netcdf::sample_file(NetCdfVersion::Classic),
        &netcdf::sample_file(NetCdfVersion::Data64),
    ];
    (0..12u8).flat_map(|selector| files.map(|file| [&[selector], file].concat())).collect()
}

/// The .npy header alone, which the merge reads too: it must survive writing and reading.
pub fn npy_header(data: &[u8]) {
    let Some(first) = data.first_chunk::<MAGIC_AND_VERSION_BYTES>() else { return };
    let Ok(prefix) = prefix_bytes(first) else { return };
    let Some((prefix, rest)) = data.split_at_checked(prefix) else { return };
    let Ok(length) = dictionary_bytes(prefix) else { return };
    let Some(dictionary) = rest.get(..length) else { return };
    let Ok(header) = NpyHeader::parse(dictionary) else { return };
    let NpyHeader { descr_text, fortran_order, shape } = &header;
    let lengths: String = shape.iter().map(|length| format!("{length}, ")).collect();
    let order = if *fortran_order { "True" } else { "False" };
    let quote = if descr_text.contains('\'') { '"' } else { '\'' };
    let text =
        format!("{{'descr': {quote}{descr_text}{quote}, 'fortran_order': {order}, 'shape': ({lengths}), }}");
    if !descr_text.contains(['\\', '"', '\'']) {
        assert_eq!(NpyHeader::parse(text.as_bytes()), Ok(header), "{text:?}");
    }
}

pub fn npy_header_seeds() -> Vec<Vec<u8>> {
    seeds().into_iter().filter(|seed| seed[1] == 0x93).map(|seed| seed[1..].to_vec()).collect()
}
