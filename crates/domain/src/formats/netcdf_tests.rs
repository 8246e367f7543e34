//! Tests of NetCDF fields: choice of variable and axes, and missing values, each checked against the cells written.

use super::*;
use crate::DomainReader;
use crate::netcdf::{NetCdfAttribute, NetCdfDimension, NetCdfType, NetCdfVariable, NetCdfVersion};
use proptest::prelude::*;

/// Builds a NetCDF file for a test.
struct NetCdfFileBuilder {
    header: NetCdfHeader,
    /// The values of each variable, big-endian, all records one after another.
    values: Vec<Vec<u8>>,
}

impl NetCdfFileBuilder {
    fn new(version: NetCdfVersion, dimensions: &[(&str, u64)]) -> Self {
        let dimension =
            |(name, length): &(&str, u64)| NetCdfDimension { name: (*name).to_owned(), length: *length };
        let header = NetCdfHeader {
            version,
            records: Some(0),
            dimensions: dimensions.iter().map(dimension).collect(),
            attributes: Vec::new(),
            variables: Vec::new(),
        };
        Self { header, values: Vec::new() }
    }

    fn variable(mut self, name: &str, dimensions: &[usize], kind: NetCdfType, values: &[f64]) -> Self {
        let (name, dimensions) = (name.to_owned(), dimensions.to_vec());
        self.header.variables.push(NetCdfVariable {
            name,
            dimensions,
            attributes: Vec::new(),
            kind,
            begin: 0,
        });
        self.values.push(encode(kind, values));
        self
    }

    /// Adds an attribute to the last variable.
    fn attribute(mut self, name: &str, kind: NetCdfType, values: &[f64]) -> Self {
        let attribute = NetCdfAttribute { name: name.to_owned(), kind, bytes: encode(kind, values) };
        self.header.variables.last_mut().unwrap().attributes.push(attribute);
        self
    }

    fn text(mut self, name: &str, text: &str) -> Self {
        let attribute = NetCdfAttribute { name: name.to_owned(), kind: NetCdfType::Char, bytes: text.into() };
        self.header.variables.last_mut().unwrap().attributes.push(attribute);
        self
    }

    fn records(mut self, records: u64) -> Self {
        self.header.records = Some(records);
        self
    }

    fn bytes(mut self) -> Vec<u8> {
        self.header.assign_offsets();
        let Self { header, values } = self;
        let mut file = header.encode();
        let mut put = |at: u64, bytes: &[u8]| {
            let (at, end) = (at as usize, at as usize + bytes.len());
            file.resize(file.len().max(end), 0);
            file[at..end].copy_from_slice(bytes);
        };
        for (variable, values) in header.variables.iter().zip(&values) {
            if !header.is_record_variable(variable) {
                put(variable.begin, values);
                continue;
            }
            for (nth, record) in (0..).zip(values.chunks(header.value_bytes(variable) as usize)) {
                put(variable.begin + nth * header.record_stride_bytes(), record);
            }
        }
        file.resize(file.len().next_multiple_of(4), 0);
        file
    }
}

fn encode(kind: NetCdfType, values: &[f64]) -> Vec<u8> {
    let one = |value: f64| match kind {
        NetCdfType::Float => (value as f32).to_be_bytes().to_vec(),
        NetCdfType::Double => value.to_be_bytes().to_vec(),
        NetCdfType::UInt64 => (value as u64).to_be_bytes().to_vec(),
        _ => (value as i64).to_be_bytes()[8 - usize::from(kind.bytes())..].to_vec(),
    };
    values.iter().flat_map(|value| one(*value)).collect()
}

fn read(bytes: &[u8], meaning: CellInterpretation, selection: &str) -> Result<(Domain, String), DomainError> {
    let mut reader =
        DomainReader::new(meaning, DomainSelection::parse(selection).unwrap(), bytes.len() as u64);
    reader.push(bytes)?;
    reader.finish().map(|(domain, selection)| (domain, selection.to_string()))
}

/// The effective cells, row by row.
fn render_mask(bytes: &[u8], selection: &str) -> String {
    let (domain, _) = read(bytes, CellInterpretation::Auto, selection).unwrap();
    assert!(domain.is_mask());
    let row = |y| domain.row_mask(y, 0..domain.nx()).map(|is| if is { '1' } else { '0' }).collect::<String>();
    (0..domain.ny()).map(row).collect::<Vec<_>>().join(" ")
}

fn error_message(bytes: &[u8], selection: &str) -> String {
    read(bytes, CellInterpretation::Auto, selection).unwrap_err().to_string()
}

const YX: [(&str, u64); 2] = [("y", 2), ("x", 3)];
const NAN: f64 = f64::NAN;

#[test]
fn all_versions_and_types_are_read() {
    for version in [NetCdfVersion::Classic, NetCdfVersion::Offset64, NetCdfVersion::Data64] {
        for kind in [
            NetCdfType::Byte,
            NetCdfType::Short,
            NetCdfType::Int,
            NetCdfType::Float,
            NetCdfType::Double,
            NetCdfType::UByte,
            NetCdfType::UShort,
            NetCdfType::UInt,
            NetCdfType::Int64,
            NetCdfType::UInt64,
        ] {
            let file = NetCdfFileBuilder::new(version, &YX)
                .variable("v", &[0, 1], kind, &[0., 7., 1., 2., 0., 0.])
                .bytes();
            assert_eq!(render_mask(&file, ""), "011 100", "{version:?} {kind:?}");
            assert_eq!(render_mask(&file, "v:<=1"), "101 011");
            let (weights, selection) = read(&file, CellInterpretation::Weights, "").unwrap();
            assert_eq!((weights.cost(), weights.effective_cells(), weights.weight(1, 0)), (10, 3, 7));
            assert_eq!(selection, "v", "the variable that was taken is reported");
        }
    }
}

#[test]
fn missing_values_are_not_effective() {
    let of = |kind, values: &[f64]| {
        NetCdfFileBuilder::new(NetCdfVersion::Classic, &YX).variable("v", &[0, 1], kind, values)
    };
    let temperatures = [0., 2.5, -9., NAN, -1., NAN];
    assert_eq!(render_mask(&of(NetCdfType::Float, &temperatures).bytes(), ""), "111 010");
    assert_eq!(render_mask(&of(NetCdfType::Float, &temperatures).bytes(), "v:valid"), "111 010");
    assert_eq!(
        render_mask(&of(NetCdfType::Float, &temperatures).bytes(), "v:<0"),
        "001 010",
        "NaN meets no condition"
    );
    let filled = of(NetCdfType::Float, &temperatures).attribute("_FillValue", NetCdfType::Float, &[-9.]);
    assert_eq!(render_mask(&filled.bytes(), ""), "110 010");
    let large = [1e15, 1e20, 9.969_209_968_386_869e36, 1., 2., 3.];
    assert_eq!(
        render_mask(&of(NetCdfType::Float, &large).bytes(), "v:>0"),
        "110 111",
        "the default fill value"
    );
    // A fill value of another precision than the values.
    let filled = of(NetCdfType::Float, &[0.1, 2., 3., 4., 5., 6.]).attribute(
        "missing_value",
        NetCdfType::Double,
        &[0.1, 4.],
    );
    assert_eq!(render_mask(&filled.bytes(), ""), "011 011");
    let ranged = |name, values: &[f64]| {
        of(NetCdfType::Short, &[1., 2., 3., 4., 5., 6.]).attribute(name, NetCdfType::Short, values).bytes()
    };
    assert_eq!(render_mask(&ranged("valid_min", &[3.]), ""), "001 111");
    assert_eq!(render_mask(&ranged("valid_max", &[3.]), ""), "111 000");
    assert_eq!(render_mask(&ranged("valid_range", &[2., 4.]), ""), "011 100");
    // Cells that were never written have the format's own fill value.
    assert_eq!(render_mask(&of(NetCdfType::Short, &[0., 2., -32_767., 3., 4., 5.]).bytes(), ""), "110 111");
    let weights = of(NetCdfType::Int, &[3., -1., 2., 0., 0., 0.])
        .attribute("_FillValue", NetCdfType::Int, &[-1.])
        .bytes();
    assert_eq!(read(&weights, CellInterpretation::Weights, "").unwrap().0.cost(), 5);
}

#[test]
fn packed_values_are_unpacked_after_missing_ones_are_found() {
    let packed = NetCdfFileBuilder::new(NetCdfVersion::Classic, &YX)
        .variable("v", &[0, 1], NetCdfType::Short, &[-5., 0., 5., 10., 200., -1.])
        .attribute("scale_factor", NetCdfType::Double, &[0.1])
        .attribute("add_offset", NetCdfType::Double, &[0.5])
        .attribute("_FillValue", NetCdfType::Short, &[-1.])
        .attribute("valid_max", NetCdfType::Short, &[100.])
        .bytes();
    // 0, 0.5, 1, 1.5, missing, missing
    assert_eq!(render_mask(&packed, ""), "111 100");
    assert_eq!(render_mask(&packed, ">0.5"), "001 100");
    let unsigned = NetCdfFileBuilder::new(NetCdfVersion::Classic, &YX)
        .variable("v", &[0, 1], NetCdfType::Byte, &[200., 255., 1., 2., 3., 4.])
        .attribute("_FillValue", NetCdfType::Byte, &[255.])
        .text("_Unsigned", "true")
        .bytes();
    assert_eq!(render_mask(&unsigned, ">=200"), "100 000");
    assert_eq!(render_mask(&unsigned, ""), "101 111");
}

/// With both heights and depths it is unclear which cells are computed.
#[test]
fn mixed_signs_need_a_condition() {
    let heights = NetCdfFileBuilder::new(NetCdfVersion::Classic, &YX)
        .variable("z", &[0, 1], NetCdfType::Float, &[-5., 0., 5., 1., 2., -1.])
        .bytes();
    assert!(error_message(&heights, "z").contains("add a condition"), "{}", error_message(&heights, "z"));
    assert_eq!(render_mask(&heights, "z:<0"), "100 001");
    let (domain, _) = read(&heights, CellInterpretation::Mask, "z").unwrap();
    assert_eq!(domain.effective_cells(), 5, "mask: takes every value but 0");
}

#[test]
fn further_axes_are_dropped_or_indexed() {
    let axes = [("time", 0), ("y", 2), ("one", 1), ("x", 3)];
    let both = |records| {
        let values: Vec<f64> = (0..6 * records).map(|i| f64::from(i as u32 % 5)).collect();
        NetCdfFileBuilder::new(NetCdfVersion::Offset64, &axes)
            .variable("time", &[0], NetCdfType::Double, &vec![1.0; records as usize])
            .variable("v", &[0, 1, 2, 3], NetCdfType::Byte, &values)
            .records(records)
            .bytes()
    };
    assert_eq!(render_mask(&both(1), ""), "011 110");
    let two = both(2);
    assert_eq!(render_mask(&two, "v[0]"), "011 110");
    assert_eq!(render_mask(&two, "v[1]"), "111 101");
    assert_eq!(render_mask(&two, "v[1,0]:>1"), "011", "of an axis of length 1 and the columns");
    assert_eq!(
        error_message(&two, "v"),
        "v (time 2, y 2, one 1, x 3) has more axes than rows and columns; give indices of the others, as in v[0,0]; \
         weights:FILE counts the levels of one axis"
    );
    assert_eq!(error_message(&two, "v[2]"), "index 2 is beyond the axis time of length 2; the first is 0");
    assert!(error_message(&two, "v[0,0,0,0,0]").contains("fewer axes than the 5 indices"));
    assert!(error_message(&two, "v[0,0,0]").ends_with("has fewer axes than rows and columns"));
    assert!(error_message(&two, "time").contains("fewer axes"));
    assert!(error_message(&two, "").contains("no variable of rows and columns alone"));
    // Without a stated number the file's length tells how many records there are.
    let mut unstated = both(1);
    unstated[4..8].fill(0xff);
    assert_eq!(render_mask(&unstated, ""), "011 110");
}

#[test]
fn the_only_field_is_found_among_coordinates() {
    let file = |more: bool| {
        let file = NetCdfFileBuilder::new(NetCdfVersion::Classic, &[("y", 2), ("x", 3), ("two", 2)])
            .variable("y", &[0], NetCdfType::Float, &[1., 2.])
            .text("bounds", "y_edges")
            .variable("y_edges", &[0, 2], NetCdfType::Float, &[1.; 4])
            .variable("nav_lat", &[0, 1], NetCdfType::Float, &[1.; 6])
            .text("units", "degrees_north")
            .variable("area", &[0, 1], NetCdfType::Float, &[1.; 6])
            .variable("names", &[0, 1], NetCdfType::Char, &[65.; 6])
            .variable("depth", &[0, 1], NetCdfType::Float, &[0., 1., 2., 3., 4., 5.])
            .text("cell_measures", "area: area");
        if more { file.variable("mask", &[0, 1], NetCdfType::Byte, &[1.; 6]).bytes() } else { file.bytes() }
    };
    let (domain, selection) = read(&file(false), CellInterpretation::Auto, ">0").unwrap();
    assert_eq!((domain.effective_cells(), selection.as_str()), (5, "depth:>0"));
    assert_eq!(render_mask(&file(true), "area"), "111 111", "whatever is named is taken");
    assert_eq!(
        error_message(&file(true), ""),
        "the NetCDF file has several variables of rows and columns; give one as FILE:VARIABLE: depth (y 2, x 3), mask (y 2, x 3)"
    );
    assert!(
        error_message(&file(false), "Depth")
            .contains("no variable Depth of numbers; give one as FILE:VARIABLE: depth")
    );
    let valid = NetCdfFileBuilder::new(NetCdfVersion::Classic, &YX)
        .variable("valid", &[0, 1], NetCdfType::Byte, &[1.; 6])
        .bytes();
    assert!(error_message(&valid, "").contains("looks like a condition"));
    assert_eq!(render_mask(&valid, "valid:=1"), "111 111");
}

#[test]
fn truncated_netcdf_file_is_rejected() {
    let mut file = NetCdfFileBuilder::new(NetCdfVersion::Data64, &[("y", 1_000_000), ("x", 1_000_000)]);
    file.header.variables.push(NetCdfVariable {
        name: "v".to_owned(),
        dimensions: vec![0, 1],
        attributes: Vec::new(),
        kind: NetCdfType::Byte,
        begin: 200,
    });
    let bytes = file.header.encode();
    assert!(
        error_message(&bytes, "")
            .starts_with("truncated: the values of v end at byte 1000000000200, the file at")
    );
    let whole = NetCdfFileBuilder::new(NetCdfVersion::Classic, &YX)
        .variable("v", &[0, 1], NetCdfType::Short, &[1.; 6])
        .bytes();
    let values = whole.len() - 12;
    for cut in 16..values {
        assert!(error_message(&whole[..cut], "").contains("NetCDF file is truncated"), "{cut}");
    }
    assert!(error_message(&whole[..whole.len() - 1], "").starts_with("truncated"));
    let mut reader =
        DomainReader::new(CellInterpretation::Auto, DomainSelection::default(), whole.len() as u64);
    reader.push(&whole[..whole.len() - 1]).unwrap();
    assert_eq!(reader.finish().unwrap_err().to_string(), "6 weights are wanted, 5 are there");
}

proptest! {
    /// Any bytes after the magic ones, and a real file with some bytes replaced: a domain or an error.
    #[test]
    fn netcdf_reader_never_panics(
        tail in prop::collection::vec(any::<u8>(), 0..200),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        version in 0u8..6,
    ) {
        let _ = read(&[b"CDF", &[version][..], &tail].concat(), CellInterpretation::Auto, "");
        let mut file = NetCdfFileBuilder::new(NetCdfVersion::Classic, &[("time", 0), ("y", 2), ("x", 3)])
            .variable("v", &[0, 1, 2], NetCdfType::Float, &[1.; 12])
            .records(2)
            .bytes();
        for (at, byte) in changes {
            let at = at.index(file.len());
            file[at] = byte;
        }
        for selection in ["", "v[1]", "valid"] {
            if let Ok((domain, _)) = read(&file, CellInterpretation::Auto, selection) {
                prop_assert!(u64::from(domain.nx()) * u64::from(domain.ny()) <= file.len() as u64);
            }
        }
    }
}
