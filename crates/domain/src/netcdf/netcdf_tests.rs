//! Tests of NetCDF headers: exact bytes, round trips, and truncation at every position.

use super::*;

fn header(version: NetCdfVersion) -> NetCdfHeader {
    let dimension = |name: &str, length| NetCdfDimension { name: name.to_owned(), length };
    let variable = |name: &str, dimensions: &[usize], kind| NetCdfVariable {
        name: name.to_owned(),
        dimensions: dimensions.to_vec(),
        attributes: vec![NetCdfAttribute {
            name: "units".to_owned(),
            kind: NetCdfType::Char,
            bytes: b"m/s".to_vec(),
        }],
        kind,
        begin: 0,
    };
    NetCdfHeader {
        version,
        records: Some(3),
        dimensions: vec![dimension("time", 0), dimension("y", 2), dimension("x", 3)],
        attributes: Vec::new(),
        variables: vec![
            variable("time", &[0], NetCdfType::Double),
            variable("depth", &[1, 2], NetCdfType::Short),
            variable("flag", &[0, 2], NetCdfType::Byte),
        ],
    }
}

#[test]
fn header_encoding_matches_the_specification() {
    let mut header = header(NetCdfVersion::Classic);
    header.variables.truncate(1);
    header.dimensions.truncate(1);
    header.assign_offsets();
    let wanted = [
        &b"CDF\x01"[..],
        &[0, 0, 0, 3],
        &[0, 0, 0, 10, 0, 0, 0, 1, 0, 0, 0, 4],
        b"time",
        &[0, 0, 0, 0],
        &[0; 8],
        &[0, 0, 0, 11, 0, 0, 0, 1, 0, 0, 0, 4],
        b"time",
        &[0, 0, 0, 1, 0, 0, 0, 0],
        &[0, 0, 0, 12, 0, 0, 0, 1, 0, 0, 0, 5],
        b"units\0\0\0",
        &[0, 0, 0, 2, 0, 0, 0, 3],
        b"m/s\0",
        &[0, 0, 0, 6, 0, 0, 0, 8, 0, 0, 0, 104],
    ];
    assert_eq!(header.encode(), wanted.concat());
    assert_eq!(wanted.concat().len(), 104);
}

#[test]
fn header_round_trips_and_truncation_is_detected() {
    for version in [NetCdfVersion::Classic, NetCdfVersion::Offset64, NetCdfVersion::Data64] {
        let mut header = header(version);
        let first_record = header.assign_offsets();
        // 8 bytes of time, 3 of flag and one of padding.
        assert_eq!(header.record_stride_bytes(), 12);
        let begins: Vec<u64> = header.variables.iter().map(|variable| variable.begin).collect();
        let bytes = header.encode();
        let end = bytes.len() as u64;
        assert_eq!((begins, first_record), (vec![end + 12, end, end + 20], end + 12));
        assert_eq!(NetCdfHeader::parse(&bytes), Ok(Some(header.clone())));
        for cut in 0..bytes.len() {
            assert_eq!(NetCdfHeader::parse(&bytes[..cut]), Ok(None), "{cut} bytes");
        }
        header.records = None;
        assert_eq!(NetCdfHeader::parse(&header.encode()), Ok(Some(header)));
    }
}

/// The records of a single variable follow each other without padding.
#[test]
fn one_variable_with_records_has_no_padding() {
    let mut header = header(NetCdfVersion::Offset64);
    header.variables.remove(0);
    assert_eq!(header.record_stride_bytes(), 3);
}

#[test]
fn header_errors_name_their_position() {
    let message = |bytes: &[u8]| NetCdfHeader::parse(bytes).unwrap_err().to_string();
    assert_eq!(message(b"CDF\x03"), "is of version 3 of the format; 1, 2 and 5 are read");
    assert_eq!(message(b"XDF\x01"), "has a malformed header: no magic bytes at byte 0");
    let list = b"CDF\x01\0\0\0\0\0\0\0\x0b\0\0\0\x01";
    assert_eq!(message(list), "has a malformed header: no list of dimensions at byte 16");
    let mut header = header(NetCdfVersion::Classic);
    header.variables[1].dimensions = vec![1, 0];
    assert!(message(&header.encode()).contains("whose records are not its first dimension"));
    header.variables[1].dimensions = vec![7];
    assert!(message(&header.encode()).contains("a variable's dimension that is not there"));
    // A billion dimensions are claimed: without their bytes they take no memory.
    assert_eq!(NetCdfHeader::parse(b"CDF\x05\0\0\0\0\0\0\0\0\0\0\0\x0a\0\0\0\0\x40\0\0\0"), Ok(None));
}

#[test]
fn numbers_of_each_type_are_decoded() {
    let all = |kind: NetCdfType| kind.decode_number(&vec![0xff; kind.bytes().into()]);
    for kind in [NetCdfType::Byte, NetCdfType::Short, NetCdfType::Int, NetCdfType::Int64] {
        assert_eq!(all(kind), -1.0);
        assert_eq!(
            all(kind.unsigned()),
            2f64.powi(8 * i32::from(kind.bytes())) - f64::from(kind.bytes() < 8)
        );
    }
    assert_eq!(NetCdfType::Float.decode_number(&1.5f32.to_be_bytes()), 1.5);
    assert_eq!(NetCdfType::Double.decode_number(&(-0.1f64).to_be_bytes()), -0.1);
}

/// The oldest sufficient version is chosen, so that as many programs as possible can read the file.
#[test]
fn the_version_follows_from_sizes_and_types() {
    let version = |rows: u64, kind: NetCdfType, has_large: bool| {
        let mut header = header(NetCdfVersion::Classic);
        header.records = Some(0);
        header.dimensions[0].length = rows;
        header.variables[2].kind = kind;
        if has_large {
            header.variables.swap(0, 2);
        }
        let length = header.choose_version_and_offsets();
        assert_eq!(NetCdfHeader::parse(&header.encode()), Ok(Some(header.clone())));
        let last = header.variables.last().unwrap();
        assert_eq!(length, (last.begin + header.value_bytes(last)).next_multiple_of(4));
        header.version
    };
    assert_eq!(version(7, NetCdfType::Float, false), NetCdfVersion::Classic);
    assert_eq!(version(7, NetCdfType::UByte, false), NetCdfVersion::Data64);
    // The last variable may be larger than 4 GiB in CDF-2, none before it.
    assert_eq!(version(400_000_000, NetCdfType::Double, false), NetCdfVersion::Offset64);
    assert_eq!(version(600_000_000, NetCdfType::Double, true), NetCdfVersion::Data64);
}
