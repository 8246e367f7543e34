//! The values in etcd have the bytes that docs/formats/journal-format.md shows, and damaged ones cause no panic.

use super::*;
use std::fmt::Debug;

const FORMAT_DOC: &str = include_str!("../../../../docs/formats/journal-format.md");

fn check_documented_encoding<T: PartialEq + Debug>(name: &str, value: &T)
where
    EtcdValueFormat: ByteLayout<T>,
{
    let bytes = encode(value);
    let hex = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ");
    let page = FORMAT_DOC.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(page.contains(&format!("{name}: {hex} ")), "the page lacks {name}: {hex}");
    let read = |value: &[u8]| decode::<T>(&EtcdKeyValue { key: Vec::new(), value: value.to_vec() });
    assert_eq!(read(&bytes).as_ref(), Ok(value));
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0xff;
        assert_ne!(read(&damaged).as_ref(), Ok(value));
        assert!(read(&bytes[..at]).is_err());
    }
}

#[test]
fn etcd_value_encoding_matches_documentation() {
    let end = LogPoint { position: JournalPosition { epoch: 2, record: 5 }, bytes: 6, tick: 7 };
    let head = LogHead {
        cluster: *b"0123456789abcdef",
        member: "a".into(),
        run_id: 3,
        commits: 4,
        end,
        term: LeaderTerm::Released { to: "b".into() },
        takeover_ns: 8,
        isolated_members: vec!["a".into()],
    };
    check_documented_encoding("head", &head);
    let span = CommitSpan::new(Some(&head), JournalPosition { epoch: 2, record: 4 }, &head);
    check_documented_encoding("entry", &EtcdLogEntry { span, records: vec![(22, vec![2, 0, 0, 0])] });
    check_documented_encoding("steps", &vec![end]);
}
