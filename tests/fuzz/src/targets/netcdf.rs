//! The header of NetCDF's classic formats: it must survive writing and reading.

use dc_domain::netcdf::{
    NetCdfAttribute, NetCdfDimension, NetCdfHeader, NetCdfType, NetCdfVariable, NetCdfVersion,
};

pub fn header(data: &[u8]) {
    let Ok(Some(header)) = NetCdfHeader::parse(data) else { return };
    let written = header.encode();
    assert_eq!(NetCdfHeader::parse(&written), Ok(Some(header)));
    let cut = &written[..written.len() - 1];
    assert_eq!(NetCdfHeader::parse(cut), Ok(None), "it ends where its last variable does");
}

pub fn header_seeds() -> Vec<Vec<u8>> {
    [NetCdfVersion::Classic, NetCdfVersion::Offset64, NetCdfVersion::Data64].map(sample_file).to_vec()
}

/// A small file: two records of a packed field, and its latitudes.
pub fn sample_file(version: NetCdfVersion) -> Vec<u8> {
    let dimension = |name: &str, length| NetCdfDimension { name: name.to_owned(), length };
    let attribute = |name: &str, kind, bytes: &[u8]| NetCdfAttribute {
        name: name.to_owned(),
        kind,
        bytes: bytes.to_vec(),
    };
    let mut header = NetCdfHeader {
        version,
        records: Some(2),
        dimensions: vec![dimension("time", 0), dimension("y", 2), dimension("x", 3)],
        attributes: vec![attribute("title", NetCdfType::Char, b"a test")],
        variables: vec![
            NetCdfVariable {
                name: "lat".to_owned(),
                dimensions: vec![1],
                attributes: vec![attribute("units", NetCdfType::Char, b"degrees_north")],
                kind: NetCdfType::Float,
                begin: 0,
            },
            NetCdfVariable {
                name: "v".to_owned(),
                dimensions: vec![0, 1, 2],
                attributes: vec![
                    attribute("_FillValue", NetCdfType::Short, &[0xff, 0xff]),
                    attribute("scale_factor", NetCdfType::Double, &0.5f64.to_be_bytes()),
                ],
                kind: NetCdfType::Short,
                begin: 0,
            },
        ],
    };
    header.assign_offsets();
    let mut bytes = header.encode();
    bytes.extend([1.5f32, 2.5].iter().flat_map(|latitude| latitude.to_be_bytes()));
    bytes.extend([2i16, 0, 6, -1, 4, 0, 1, 1, 1, -1, -1, 8].iter().flat_map(|value| value.to_be_bytes()));
    bytes
}
