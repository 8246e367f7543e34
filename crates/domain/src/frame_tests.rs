//! Tests of which variables are copied with a grid into an output file.

use super::*;
use crate::Selection;
use crate::netcdf::Version;

fn text(name: &str, text: &str) -> Attribute {
    Attribute::of_text(name, text)
}

fn variable(name: &str, dimensions: &[usize], attributes: &[(&str, &str)]) -> Variable {
    Variable {
        name: name.to_owned(),
        dimensions: dimensions.to_vec(),
        attributes: attributes.iter().map(|(name, value)| text(name, value)).collect(),
        kind: Type::Double,
        begin: 0,
    }
}

/// A header whose field has its rows along the record dimension.
fn header() -> Header {
    let dimension = |(name, length): (&str, u64)| Dimension { name: name.to_owned(), length };
    let mut header = Header {
        version: Version::Offset64,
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
    header.arrange();
    header
}

#[test]
fn coordinates_go_with_the_grid() {
    let from = header();
    let selection = Selection::parse("sea:>0").unwrap();
    let mut frame = Frame::of(&from, &selection).unwrap();
    let names = |header: &Header| header.variables.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
    assert_eq!(names(&frame.header), ["y", "y_edges", "x", "lon", "basin", "crs"]);
    assert_eq!(frame.header.variables[0].attributes, from.variables[1].attributes);
    assert_eq!(frame.header.variables[2].attributes, [], "what is not there is not referred to");
    // Rows are records in the source, with 8 bytes of y in each.
    let stored = |nth: usize, piece_bytes, pieces, distance| Source::Stored {
        kind: Type::Double,
        begin: from.variables[nth].begin,
        piece_bytes,
        pieces,
        distance,
    };
    assert_eq!(frame.sources[0], stored(1, 8, 4, from.record_bytes()));
    assert_eq!(frame.sources[2], stored(3, 24, 1, 0));

    assert_eq!((frame.free_name("lon"), frame.free_name("sea")), ("lon_2".to_owned(), "sea".to_owned()));
    let axis = frame.add_axis("basin", 5, &[], Vec::new());
    let nth = frame.add_field(Variable::new("u", Type::Float, vec![axis], Vec::new()), vec![0; 4]);
    let field = &frame.header.variables[nth];
    assert_eq!(frame.header.shape(field).collect::<Vec<_>>(), [("basin_2", 5), ("y", 4), ("x", 3)]);
    let expected = [
        Attribute { name: "_FillValue".to_owned(), kind: Type::Float, bytes: vec![0; 4] },
        text("coordinates", "lon basin"),
        text("grid_mapping", "crs: x y"),
    ];
    assert_eq!(field.attributes, expected);
}
