//! Golden bytes and mutations of the common header.

use super::*;

fn header() -> RecordFileHeader {
    RecordFileHeader {
        job: JobUuid(*b"0123456789abcdef"),
        subtask: SubtaskId(7),
        attempt: Attempt(2),
        step: 0x0102_0304_0506_0708,
        payload_bytes: 5,
        payload_crc: crc32c::crc32c(b"hello"),
    }
}

#[test]
fn golden_bytes() {
    let bytes = header().encode(RecordFileKind::Checkpoint, b"");
    let mut expected = b"\x89dcCKP\x1a\n\x01\x00\x40\x00\x00\x00\x00\x000123456789abcdef".to_vec();
    expected.extend_from_slice(&[7, 0, 0, 0, 2, 0, 0, 0, 8, 7, 6, 5, 4, 3, 2, 1, 5, 0, 0, 0, 0, 0, 0, 0]);
    expected.extend_from_slice(&[0x4c, 0xbb, 0x71, 0x9a]);
    assert_eq!(bytes[..60], expected[..]);
    assert_eq!(bytes.len(), 64);
}

#[test]
fn header_round_trips_with_payload() {
    for kind in RecordFileKind::ALL {
        for more in [&b""[..], b"12345678"] {
            let mut file = header().encode(kind, more);
            file.extend_from_slice(b"hello");
            let (found, own, rest) = RecordFileHeader::decode(kind, &file).unwrap();
            assert_eq!((found, own, rest), (header(), more, &b"hello"[..]));
            found.check_payload(rest).unwrap();
            assert_eq!(found.check_payload(b"hellO"), Err(HeaderError::Payload));
            assert_eq!(found.check_payload(b"hell"), Err(HeaderError::Length { expected: 5, found: 4 }));
        }
    }
}

#[test]
fn every_bit_flip_and_truncation_is_rejected() {
    let file = header().encode(RecordFileKind::Result, b"12345678");
    for bit in 0..file.len() * 8 {
        let mut bad = file.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(RecordFileHeader::decode(RecordFileKind::Result, &bad).is_err(), "bit {bit}");
    }
    for cut in 0..file.len() {
        assert!(RecordFileHeader::decode(RecordFileKind::Result, &file[..cut]).is_err(), "cut at {cut}");
    }
    assert_eq!(
        RecordFileHeader::decode(RecordFileKind::Job, &file),
        Err(HeaderError::Magic(RecordFileKind::Job))
    );
}

#[test]
fn newer_version_is_reported_regardless_of_crc() {
    let mut file = header().encode(RecordFileKind::Job, b"");
    file[VERSION_OFFSET] = 2;
    let error = RecordFileHeader::decode(RecordFileKind::Job, &file).unwrap_err();
    assert_eq!(error, HeaderError::Newer { found: 2, known: 1 });
    assert!(error.to_string().contains("a newer dc wrote it (format 2; this dc reads up to 1)"));
}

#[test]
fn header_of_another_job_is_rejected() {
    let other = JobUuid([9; 16]);
    assert_eq!(header().check_job(header().job), Ok(()));
    assert!(matches!(header().check_job(other), Err(HeaderError::Foreign { .. })));
}

#[test]
fn format_doc_lists_the_file_kinds() {
    let rows: Vec<_> =
        crate::format_doc::documented_table("magic").into_iter().map(|row| row.join(" ")).collect();
    let known = RecordFileKind::ALL.map(|kind| {
        let magic: Vec<_> = kind.magic().iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{} `{}` {}", kind.description(), magic.join(" "), kind.version())
    });
    assert_eq!(rows, known);
}

#[test]
fn format_doc_matches_the_header_layout() {
    crate::format_doc::assert_fields_contiguous("header", 0, 60);
    let bytes = header().encode(RecordFileKind::Job, b"12345678");
    for row in crate::format_doc::documented_table("header") {
        let at = row[0].parse().unwrap_or(68);
        let field = |len: usize| &bytes[at..at + len];
        match row[2].as_str() {
            "magic" => assert_eq!(field(8), RecordFileKind::Job.magic()),
            "version" => assert_eq!((at, field(2)), (VERSION_OFFSET, &[1, 0][..])),
            "zero" => assert_eq!(field(4), [0; 4]),
            "uuid of the job" => assert_eq!(field(16), header().job.0),
            "subtask" => assert_eq!(field(4), header().subtask.0.to_le_bytes()),
            "attempt" => assert_eq!(field(4), header().attempt.0.to_le_bytes()),
            "length of the payload in bytes" => assert_eq!(field(8), 5u64.to_le_bytes()),
            "CRC of the payload" => assert_eq!(field(4), header().payload_crc.to_le_bytes()),
            "of the kind's own" => assert_eq!(field(8), b"12345678"),
            "CRC of the header up to here" => {
                assert_eq!(field(4), crc32c::crc32c(&bytes[..at]).to_le_bytes())
            }
            other if other.starts_with("length of the header") => assert_eq!(field(2), [72, 0]),
            other if other.starts_with("step") => assert_eq!(field(8), header().step.to_le_bytes()),
            other => panic!("a field that is not known: {other}"),
        }
    }
}
