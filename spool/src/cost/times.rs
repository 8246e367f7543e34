//! The encoding of a file of measured times, as `docs/formats/cost-format.md` describes it.

use super::codec::Refused;
use dc_model::codec::{Format, Layout, List, Reader, Writer};
use dc_model::cost::{CostField, Measurements, RUNS_MAX, TIMINGS_MAX, Timing};
use dc_model::{Block, layouts};

/// The longest file that is read.
pub const TIMES_BYTES_MAX: u64 = 1 << 24;

pub(super) const VERSION: u16 = 1;
const MAGIC: [u8; 8] = *b"\x89dcTMS\x1a\n";

struct TimesFile;

impl Format for TimesFile {}

type Runs = List<List<TimesFile, TIMINGS_MAX>, RUNS_MAX>;

layouts! { TimesFile;
    struct Measurements { node, arguments, last_s, start_ns, extra_ns, noise_permille, field, runs: Runs }
    struct CostField if has_tiles else "tile" { tile, columns, values }
    struct Timing { key, ns, core, is_doubted, blocks }
    struct Block if has_cells else "block" { x0, y0, x1, y1 }
}

fn has_tiles(field: &CostField) -> bool {
    field.tile.0 > 0 && field.tile.1 > 0
}

fn has_cells(block: &Block) -> bool {
    block.x0 < block.x1 && block.y0 < block.y1
}

#[must_use]
pub fn encode_times(times: &Measurements) -> Vec<u8> {
    let mut w = Writer::new();
    w.raw(&MAGIC);
    w.u16(VERSION);
    TimesFile::put(times, &mut w);
    w.u32(crc32c::crc32c(&w.bytes));
    w.bytes
}

pub fn decode_times(bytes: &[u8]) -> Result<Measurements, Refused> {
    let (content, crc) = bytes.split_last_chunk::<4>().ok_or(Refused::Damaged)?;
    let r = &mut Reader::new(content);
    match (r.array::<8>()?, r.u16()?) {
        (MAGIC, version) if version > VERSION => Err(Refused::Newer(version)),
        (MAGIC, VERSION) if crc32c::crc32c(content).to_le_bytes() == *crc => {
            Ok(TimesFile::from_bytes(r.rest())?)
        }
        _ => Err(Refused::Damaged),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_as_described_and_any_damage_is_seen() {
        let block = Block { x0: 8, y0: 9, x1: 10, y1: 11 };
        let times = Measurements {
            runs: vec![vec![Timing { key: 12, blocks: vec![block], ns: 13, core: 14, is_doubted: true }]],
            field: Some(CostField { tile: (16, 17), columns: 1, values: vec![18] }),
            noise_permille: 6,
            start_ns: 4,
            extra_ns: 5,
            node: 1,
            arguments: 2,
            last_s: 3,
        };
        let bytes = encode_times(&times);
        let long = |numbers: &[u64]| numbers.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
        let short = |numbers: &[u32]| numbers.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
        let head = [b"\x89dcTMS\x1a\n\x01\0".to_vec(), long(&[1, 2, 3, 4, 5]), short(&[6])];
        let field = [vec![1], short(&[16, 17, 1, 1]), vec![18, 0]];
        let runs = [short(&[1, 1]), long(&[12, 13, 14]), vec![1], short(&[1, 8, 9, 10, 11])];
        assert_eq!(bytes[..bytes.len() - 4], [head.concat(), field.concat(), runs.concat()].concat());
        assert_eq!(decode_times(&bytes), Ok(times));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 4;
            assert!(decode_times(&changed).is_err() && decode_times(&bytes[..at]).is_err(), "{at}");
        }
    }
}
