//! The starter's sockets: frames cut out of a stream, and the messages in them. Decoded messages must survive
//! encoding and decoding.

use dc_model::wire::{FRAME_BYTES_MAX, FrameBuffer, FromStarter, OutputFrame, ToStarter};

/// One message of each kind, from the wire format's own tests.
const GOLDEN: &str = include_str!("../../../../crates/model/src/wire_golden.hex");

macro_rules! message {
    ($name:ident, $kind:ty) => {
        pub fn $name(data: &[u8]) {
            let Some((kind, body)) = data.split_first() else { return };
            let Ok(message) = <$kind>::decode(*kind, body) else { return };
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            let (kind, body) = decode_single_frame(&bytes);
            assert_eq!(<$kind>::decode(kind, &body), Ok(message), "encoded and decoded again");
        }
    };
}

message!(to_starter, ToStarter);
message!(from_starter, FromStarter);
message!(output, OutputFrame);

fn decode_single_frame(bytes: &[u8]) -> (u8, Vec<u8>) {
    let mut buffer = FrameBuffer::default();
    buffer.push(bytes);
    let (kind, body) = buffer.next_frame().expect("a frame of ours").expect("a whole one");
    let frame = (kind, body.to_vec());
    assert!(!buffer.has_partial_frame(), "nothing behind it");
    frame
}

/// A stream that arrives in chunks (the first byte is their length) yields the same frames as when it arrives at once,
/// and only an invalid length ends it.
pub fn frames(data: &[u8]) {
    let Some((piece, stream)) = data.split_first() else { return };
    let whole = split_frames(stream.chunks(stream.len().max(1)));
    let pieces = split_frames(stream.chunks(usize::from(*piece).max(1)));
    assert_eq!(whole, pieces, "where a stream is cut changes nothing");
    let bytes: usize = whole.0.iter().map(|(_, body)| body.len() + 5).sum();
    assert!(bytes <= stream.len());
    for (kind, body) in &whole.0 {
        assert!(body.len() < FRAME_BYTES_MAX);
        let _ = (
            ToStarter::decode(*kind, body),
            FromStarter::decode(*kind, body),
            OutputFrame::decode(*kind, body),
        );
    }
}

type SplitFrames = (Vec<(u8, Vec<u8>)>, bool);

fn split_frames<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> SplitFrames {
    let (mut buffer, mut frames) = (FrameBuffer::default(), Vec::new());
    for piece in pieces {
        buffer.push(piece);
        loop {
            match buffer.next_frame() {
                Ok(Some((kind, body))) => frames.push((kind, body.to_vec())),
                Ok(None) => break,
                Err(_) => return (frames, true),
            }
        }
    }
    (frames, false)
}

fn decode_hex(hex: &str) -> Vec<u8> {
    let digits: Vec<u8> = hex.chars().filter_map(|c| c.to_digit(16)).map(|digit| digit as u8).collect();
    let (pairs, _) = digits.as_chunks();
    pairs.iter().map(|[high, low]| high << 4 | low).collect()
}

/// The golden messages as inputs: kind and body.
pub fn golden_seeds() -> Vec<Vec<u8>> {
    let stream = decode_hex(GOLDEN);
    let (frames, _) = split_frames(std::iter::once(&stream[..]));
    frames.into_iter().map(|(kind, body)| [&[kind], &body[..]].concat()).collect()
}

pub fn stream_seeds() -> Vec<Vec<u8>> {
    [1u8, 7, 255].map(|piece| [&[piece], &decode_hex(GOLDEN)[..]].concat()).to_vec()
}
