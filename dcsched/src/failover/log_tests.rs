//! The values in etcd have the bytes that docs/formats/journal-format.md shows, and damaged ones cause no panic.

use super::*;
use std::fmt::Debug;

const PAGE: &str = include_str!("../../../docs/formats/journal-format.md");

fn check<T: PartialEq + Debug>(name: &str, value: &T)
where
    InEtcd: Layout<T>,
{
    let bytes = encode(value);
    let hex = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ");
    let page = PAGE.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(page.contains(&format!("{name}: {hex} ")), "the page lacks {name}: {hex}");
    let read = |value: &[u8]| decode::<T>(&Pair { key: Vec::new(), value: value.to_vec() });
    assert_eq!(read(&bytes).as_ref(), Ok(value));
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0xff;
        assert_ne!(read(&damaged).as_ref(), Ok(value));
        assert!(read(&bytes[..at]).is_err());
    }
}

#[test]
fn values_keep_their_bytes() {
    let end = Point { at: Position { epoch: 2, record: 5 }, bytes: 6, tick: 7 };
    let head = Head {
        cluster: *b"0123456789abcdef",
        member: "a".into(),
        run: 3,
        commits: 4,
        end,
        term: Term::Released { to: "b".into() },
        takeover_ns: 8,
        deaf: vec!["a".into()],
    };
    check("head", &head);
    let span = Span::of(Some(&head), Position { epoch: 2, record: 4 }, &head);
    check("entry", &Entry { span, records: vec![(22, vec![2, 0, 0, 0])] });
    check("steps", &vec![end]);
}
