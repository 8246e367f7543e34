//! Tests of the request encoding: golden bytes, and rejection of everything that is not canonical.

use super::*;
use nix::libc::{SIGHUP, SIGKILL};

fn start_request() -> DcExecRequest {
    let job = std::array::from_fn(|at| at as u8);
    DcExecRequest { digest: [0xd5; 32], ..DcExecRequest::new(DcExecVerb::Start, 1234, job) }
}

#[test]
fn requests_match_golden_bytes() {
    let mut golden = b"DCXR\x01\x00\x01\x00\xd2\x04\x00\x00\x00\x00\x00\x00".to_vec();
    golden.extend(0..16u8);
    golden.extend([0xd5; 32]);
    golden.extend([0; 8]);
    assert_eq!(start_request().encode(), golden);
    assert_eq!(DcExecRequest::decode(&golden), Ok(start_request()));
    let open =
        DcExecRequest { name: "result/a".into(), ..DcExecRequest::new(DcExecVerb::Open, 1234, [7; 16]) };
    let bytes = open.encode();
    assert_eq!(bytes[64..], *b"\x08\x00\x00\x00\x00\x00\x00\x00result/a");
    assert_eq!(DcExecRequest::decode(&bytes), Ok(open));
    assert_eq!(start_request().job_uuid_text(), "00010203-0405-0607-0809-0a0b0c0d0e0f");
}

#[test]
fn truncated_or_extended_request_is_rejected() {
    let bytes = start_request().encode();
    for length in 0..bytes.len() {
        assert_eq!(DcExecRequest::decode(&bytes[..length]), Err(DcExecRequestError::Length));
    }
    assert_eq!(DcExecRequest::decode(&[&bytes[..], b"\0"].concat()), Err(DcExecRequestError::Length));
}

#[test]
fn flipped_bit_is_rejected_or_decodes_canonically() {
    let bytes =
        DcExecRequest { name: "ckpt/00000001/a".into(), ..DcExecRequest::new(DcExecVerb::Open, 1, [1; 16]) }
            .encode();
    for bit in 0..bytes.len() * 8 {
        let mut other = bytes.clone();
        other[bit / 8] ^= 1 << (bit % 8);
        if let Ok(read) = DcExecRequest::decode(&other) {
            assert_eq!(read.encode(), other, "one meaning, one spelling");
        }
    }
}

#[test]
fn fields_of_other_verbs_are_rejected() {
    let with = |change: fn(&mut DcExecRequest)| {
        let mut request = DcExecRequest::new(DcExecVerb::Remove, 1234, [1; 16]);
        change(&mut request);
        DcExecRequest::decode(&request.encode())
    };
    assert!(with(|_| ()).is_ok());
    assert_eq!(with(|r| r.signal = SIGKILL), Err(DcExecRequestError::Signal));
    assert_eq!(with(|r| r.digest[3] = 1), Err(DcExecRequestError::ReservedNotZero));
    assert_eq!(with(|r| r.name = "a".into()), Err(DcExecRequestError::Name));
    assert_eq!(with(|r| r.verb = DcExecVerb::Kill), Err(DcExecRequestError::Signal));
    assert_eq!(with(|r| (r.verb, r.signal) = (DcExecVerb::Kill, SIGHUP)), Err(DcExecRequestError::Signal));
    assert!(with(|r| (r.verb, r.signal) = (DcExecVerb::Kill, SIGKILL)).is_ok());
    let mut bytes = start_request().encode();
    bytes[7] = 1;
    assert_eq!(DcExecRequest::decode(&bytes), Err(DcExecRequestError::Proof(1)));
}

#[test]
fn only_the_group_of_a_script_can_be_named() {
    for (verb, rest) in [(DcExecVerb::Start, "4096"), (DcExecVerb::Devices, "+1:7")] {
        let is_valid = |name: String| {
            DcExecRequest::decode(&DcExecRequest { name, ..DcExecRequest::new(verb, 1, [1; 16]) }.encode())
                .is_ok()
        };
        assert!(is_valid(format!("dc-a.0.script/{rest}")));
        for group in ["/", "../", "dc-a/", "a.script/", "dc-a.script/../", "dc-a.script/0", "dc- .script/"] {
            assert!(!is_valid(format!("{group}{rest}")), "{group}");
        }
    }
}

#[test]
fn file_names_cannot_escape_job_directory() {
    let good = ["a", "result/00000001-a000001.result", "ckpt/00000001/a000001-s00000000000000000002.ckpt"];
    for name in good {
        assert!(is_valid_file_name(name), "{name}");
    }
    let bad = [
        "",
        "/",
        "/a",
        "a/",
        "a//b",
        ".",
        "..",
        "../a",
        "a/..",
        "a/../b",
        "a/./b",
        ".a",
        "-a",
        "a/-b",
        "a b",
        "a\0b",
        "a\nb",
        "a\\b",
        "ä",
        "a/b/c/d/e",
        "~",
        "a:b",
        "%2e",
    ];
    for name in bad {
        assert!(!is_valid_file_name(name), "{name:?}");
        let request =
            DcExecRequest { name: name.into(), ..DcExecRequest::new(DcExecVerb::Open, 1234, [7; 16]) };
        assert_eq!(DcExecRequest::decode(&request.encode()), Err(DcExecRequestError::Name), "{name:?}");
    }
    let long = DcExecRequest {
        name: "a".repeat(NAME_BYTES_MAX + 1),
        ..DcExecRequest::new(DcExecVerb::Open, 1234, [7; 16])
    };
    assert_eq!(DcExecRequest::decode(&long.encode()), Err(DcExecRequestError::Length));
}
