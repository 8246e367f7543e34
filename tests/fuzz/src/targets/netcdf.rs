//! The header of NetCDF's classic formats: it must survive writing and reading.

use dc_domain::netcdf::{Attribute, Dimension, Header, Type, Variable, Version};

pub fn header(data: &[u8]) {
    let Ok(Some(header)) = Header::parse(data) else { return };
    let written = header.encode();
    assert_eq!(Header::parse(&written), Ok(Some(header)));
    let cut = &written[..written.len() - 1];
    assert_eq!(Header::parse(cut), Ok(None), "it ends where its last variable does");
}

pub fn headers() -> Vec<Vec<u8>> {
    [Version::Classic, Version::Offset64, Version::Data64].map(file).to_vec()
}

/// A small file: two records of a packed field, and its latitudes.
pub fn file(version: Version) -> Vec<u8> {
    let dimension = |name: &str, length| Dimension { name: name.to_owned(), length };
    let attribute =
        |name: &str, kind, bytes: &[u8]| Attribute { name: name.to_owned(), kind, bytes: bytes.to_vec() };
    let mut header = Header {
        version,
        records: Some(2),
        dimensions: vec![dimension("time", 0), dimension("y", 2), dimension("x", 3)],
        attributes: vec![attribute("title", Type::Char, b"a test")],
        variables: vec![
            Variable {
                name: "lat".to_owned(),
                dimensions: vec![1],
                attributes: vec![attribute("units", Type::Char, b"degrees_north")],
                kind: Type::Float,
                begin: 0,
            },
            Variable {
                name: "v".to_owned(),
                dimensions: vec![0, 1, 2],
                attributes: vec![
                    attribute("_FillValue", Type::Short, &[0xff, 0xff]),
                    attribute("scale_factor", Type::Double, &0.5f64.to_be_bytes()),
                ],
                kind: Type::Short,
                begin: 0,
            },
        ],
    };
    header.arrange();
    let mut bytes = header.encode();
    bytes.extend([1.5f32, 2.5].iter().flat_map(|latitude| latitude.to_be_bytes()));
    bytes.extend([2i16, 0, 6, -1, 4, 0, 1, 1, 1, -1, -1, 8].iter().flat_map(|value| value.to_be_bytes()));
    bytes
}
