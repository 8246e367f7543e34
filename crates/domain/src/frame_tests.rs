//! Tests of which variables are copied with a grid into an output file.

use super::*;
use crate::DomainSelection;
use crate::netcdf::NetCdfVersion;

fn text(name: &str, text: &str) -> NetCdfAttribute {
    NetCdfAttribute::from_text(name, text)
}

fn variable(name: &str, dimensions: &[usize], attributes: &[(&str, &str)]) -> NetCdfVariable {
    NetCdfVariable {
        name: name.to_owned(),
        dimensions: dimensions.to_vec(),
        attributes: attributes.iter().map(|(name, value)| text(name, value)).collect(),
        kind: NetCdfType::Double,
        begin: 0,
    }
}

/// A header whose field has its rows along the record dimension.
fn header() -> NetCdfHeader {
    let dimension = |(name, length): (&str, u64)| NetCdfDimension { name: name.to_owned(), length };
    let mut header = NetCdfHeader {
        version: NetCdfVersion::Offset64,
        records: Some(4),
        dimensions: [("y", 0), ("depth", 1), ("x", 3), ("corners", 2)].map(dimension).to_vec(),
        attributes: vec![text("title", "depths")],
        variables: vec![
            variable("depth", &[1], &[]),
            variable("y", &[0], &[("units", "km"), ("bounds", "y_edges")]),
            variable("y_edges", &[0, 3], &[]),
            variable("x", &[2], &[("bounds", "lost")]),
            variable("area", &[0, 2], &[]),
            variable("lon", &[0, 2], &[("units", "degrees_east")]),
            variable("basin", &[0, 2], &[]),
            variable("crs", &[], &[("grid_mapping_name", "polar_stereographic")]),
            variable("sea", &[0, 1, 2], &[("coordinates", "basin depth"), ("grid_mapping", "crs: x y")]),
        ],
    };
    header.assign_offsets();
    header
}

#[test]
fn coordinates_are_copied_with_the_grid() {
    let from = header();
    let selection = DomainSelection::parse("sea:>0").unwrap();
    let mut frame = NetCdfOutputLayout::for_selected_grid(&from, &selection).unwrap();
    let names = |header: &NetCdfHeader| header.variables.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
    assert_eq!(names(&frame.header), ["y", "y_edges", "x", "lon", "basin", "crs"]);
    assert_eq!(frame.header.variables[0].attributes, from.variables[1].attributes);
    assert_eq!(frame.header.variables[2].attributes, [], "what is not there is not referred to");
    // Rows are records in the source, with 8 bytes of y in each.
    let stored = |nth: usize, chunk_bytes, chunks, distance| OutputVariableSource::InDomainFile {
        kind: NetCdfType::Double,
        begin: from.variables[nth].begin,
        chunk_bytes,
        chunks,
        distance,
    };
    assert_eq!(frame.sources[0], stored(1, 8, 4, from.record_stride_bytes()));
    assert_eq!(frame.sources[2], stored(3, 24, 1, 0));

    assert_eq!((frame.unused_name("lon"), frame.unused_name("sea")), ("lon_2".to_owned(), "sea".to_owned()));
    let axis = frame.add_axis("basin", 5, &[], Vec::new());
    let nth =
        frame.add_field(NetCdfVariable::new("u", NetCdfType::Float, vec![axis], Vec::new()), vec![0; 4]);
    let field = &frame.header.variables[nth];
    assert_eq!(frame.header.shape(field).collect::<Vec<_>>(), [("basin_2", 5), ("y", 4), ("x", 3)]);
    let expected = [text("coordinates", "lon basin"), text("grid_mapping", "crs: x y")];
    assert_eq!(field.attributes, expected);
}
