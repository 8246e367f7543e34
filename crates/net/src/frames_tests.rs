//! Frames: forbidden ones are never stored, and allowed ones are never lost.

use super::*;
use proptest::prelude::*;

const NODES: FrameSenderSet = FrameSenderSet::new(&[FrameSender::Node, FrameSender::Local]);

fn rules() -> FrameRules {
    FrameRules::new(&[
        FrameRule { kind: 1, from: NODES, body_bytes_max: 100 },
        FrameRule {
            kind: 2,
            from: FrameSenderSet::new(&[FrameSender::Scheduler]),
            body_bytes_max: FRAME_BYTES_MAX - 1,
        },
    ])
    .unwrap()
}

#[test]
fn contradictory_frame_rules_are_rejected() {
    let rule = |kind, body_bytes_max| FrameRule { kind, from: NODES, body_bytes_max };
    assert!(FrameRules::new(&[rule(1, 1), rule(1, 2)]).is_err());
    assert!(FrameRules::new(&[rule(FIRST_RESERVED_KIND, 1)]).is_err());
    assert!(FrameRules::new(&[rule(255, 1)]).is_err());
    assert!(FrameRules::new(&[rule(1, FRAME_BYTES_MAX)]).is_err());
    assert!(FrameRules::new(&[rule(1, usize::MAX)]).is_err());
}

#[test]
fn every_party_kind_and_length_is_checked() {
    let rules = rules();
    let all = [
        FrameSender::Scheduler,
        FrameSender::Node,
        FrameSender::Client,
        FrameSender::Submit,
        FrameSender::Local,
        FrameSender::Joiner,
    ];
    for party in all {
        for kind in 0..=255 {
            let allowed =
                (kind == 1 && NODES.contains(party)) || (kind == 2 && party == FrameSender::Scheduler);
            assert_eq!(rules.check(party, kind, 100).is_ok(), allowed, "{party} {kind}");
            assert_eq!(rules.check(party, kind, 101).is_ok(), allowed && kind == 2);
        }
    }
    let error = rules.check(FrameSender::Node, 1, 101).unwrap_err();
    assert_eq!(error.to_string(), "a frame of kind 0x01 with 101 bytes; the limit is 100");
}

#[test]
fn announced_frame_length_allocates_nothing() {
    let mut reader = FrameReader::default();
    reader.push(&(FRAME_BYTES_MAX as u32).to_le_bytes());
    reader.push(&[2]);
    assert_eq!(
        reader.peek_header(),
        Ok(Some(FrameHeader { kind: 2, body_bytes: FRAME_BYTES_MAX as u32 - 1, is_complete: false }))
    );
    assert!(reader.bytes.capacity() < 64);
    for bad in [0, FRAME_BYTES_MAX as u32 + 1, u32::MAX] {
        let mut reader = FrameReader::default();
        reader.push(&bad.to_le_bytes());
        assert_eq!(reader.peek_header(), Err(FrameError::Length(bad)), "before a kind is there");
    }
}

#[test]
fn frame_reader_memory_stays_bounded() {
    let mut reader = FrameReader::default();
    let mut stream = Vec::new();
    assert!(put_frame(&mut stream, 1, &[7; 1000]));
    for i in 0..10_000_usize {
        // The pieces never end at the end of a frame.
        let at = i * 300 % stream.len();
        let piece: Vec<u8> = stream.iter().copied().cycle().skip(at).take(300).collect();
        reader.push(&piece);
        while let Some(head) = reader.peek_header().unwrap().filter(|head| head.is_complete) {
            assert_eq!(reader.take(head), [7; 1000]);
        }
    }
    assert!(reader.bytes.capacity() < 16 << 10, "{}", reader.bytes.capacity());
}

#[test]
fn frame_reader_frees_memory_after_large_frame() {
    let mut reader = FrameReader::default();
    let mut stream = Vec::new();
    assert!(put_frame(&mut stream, 2, &vec![1; 4 << 20]));
    stream.chunks(32 << 10).for_each(|piece| reader.push(piece));
    let head = reader.peek_header().unwrap().unwrap();
    assert_eq!(reader.take(head).len(), 4 << 20);
    reader.push(&[]);
    assert!(reader.bytes.capacity() < 1 << 20);
    assert!(!put_frame(&mut stream, 2, &vec![0; FRAME_BYTES_MAX]));
}

proptest! {
    #[test]
    fn frames_round_trip_for_any_chunking(
        frames in prop::collection::vec((any::<u8>(), prop::collection::vec(any::<u8>(), 0..300)), 0..20),
        cuts in prop::collection::vec(1..400_usize, 1..20),
    ) {
        let mut stream = Vec::new();
        for (kind, body) in &frames {
            prop_assert!(put_frame(&mut stream, *kind, body));
        }
        let (mut reader, mut found, mut rest) = (FrameReader::default(), Vec::new(), &stream[..]);
        for cut in cuts.iter().cycle() {
            if rest.is_empty() {
                break;
            }
            let (piece, more) = rest.split_at((*cut).min(rest.len()));
            reader.push(piece);
            rest = more;
            while let Some(head) = reader.peek_header().unwrap().filter(|head| head.is_complete) {
                found.push((head.kind, reader.take(head).to_vec()));
            }
        }
        prop_assert_eq!(found, frames);
        prop_assert!(reader.is_empty());
    }

    #[test]
    fn any_bytes_are_frames_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
        let rules = rules();
        let mut reader = FrameReader::default();
        reader.push(&bytes);
        let mut taken = 0;
        while let Ok(Some(head)) = reader.peek_header() {
            if rules.check(FrameSender::Node, head.kind, head.body_bytes).is_err() || !head.is_complete {
                break;
            }
            taken += reader.take(head).len() + FRAME_HEADER_BYTES;
        }
        prop_assert_eq!(taken + reader.len(), bytes.len());
    }
}
