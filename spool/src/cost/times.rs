//! The encoding of a file of measured times, as `docs/formats/cost-format.md` describes it.

use super::codec::CostDecodeError;
use dc_model::codec::{BoundedList, ByteFormat, ByteLayout, ByteReader, ByteWriter};
use dc_model::cost::{CostField, KernelMeasurements, RUNS_MAX, RankTiming, TIMINGS_MAX};
use dc_model::{GridBlock, layouts};

/// The maximum size of a file of measured times that is read.
pub const TIMES_BYTES_MAX: u64 = 1 << 24;

pub(super) const TIMES_FILE_VERSION: u16 = 1;
const TIMES_FILE_MAGIC: [u8; 8] = *b"\x89dcTMS\x1a\n";

struct TimesFile;

impl ByteFormat for TimesFile {}

type Runs = BoundedList<BoundedList<TimesFile, TIMINGS_MAX>, RUNS_MAX>;

layouts! { TimesFile;
    struct KernelMeasurements { node_key, arguments_key, last_run_end_s, startup_ns, extra_ns, noise_permille, cost_field, runs: Runs; has_failed_prediction }
    struct CostField if has_tiles else "tile" { tile_size, columns, values }
    struct RankTiming { key, ns, core_key, may_be_slow_core, blocks }
    struct GridBlock if has_cells else "block" { x0, y0, x1, y1 }
}

fn has_tiles(field: &CostField) -> bool {
    field.tile_size.0 > 0 && field.tile_size.1 > 0
}

fn has_cells(block: &GridBlock) -> bool {
    block.x0 < block.x1 && block.y0 < block.y1
}

#[must_use]
pub fn encode_times(times: &KernelMeasurements) -> Vec<u8> {
    let mut w = ByteWriter::new();
    w.raw(&TIMES_FILE_MAGIC);
    w.u16(TIMES_FILE_VERSION);
    TimesFile::put(times, &mut w);
    w.u32(crc32c::crc32c(&w.bytes));
    w.bytes
}

pub fn decode_times(bytes: &[u8]) -> Result<KernelMeasurements, CostDecodeError> {
    let (content, crc) = bytes.split_last_chunk::<4>().ok_or(CostDecodeError::Damaged)?;
    let r = &mut ByteReader::new(content);
    match (r.array::<8>()?, r.u16()?) {
        (TIMES_FILE_MAGIC, version) if version > TIMES_FILE_VERSION => Err(CostDecodeError::Newer(version)),
        (TIMES_FILE_MAGIC, TIMES_FILE_VERSION) if crc32c::crc32c(content).to_le_bytes() == *crc => {
            Ok(TimesFile::from_bytes(r.rest())?)
        }
        _ => Err(CostDecodeError::Damaged),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_file_matches_the_format_and_detects_damage() {
        let block = GridBlock { x0: 8, y0: 9, x1: 10, y1: 11 };
        let times = KernelMeasurements {
            runs: vec![vec![RankTiming {
                key: 12,
                blocks: vec![block],
                ns: 13,
                core_key: 14,
                may_be_slow_core: true,
            }]],
            cost_field: Some(CostField { tile_size: (16, 17), columns: 1, values: vec![18] }),
            has_failed_prediction: false,
            noise_permille: 6,
            startup_ns: 4,
            extra_ns: 5,
            node_key: 1,
            arguments_key: 2,
            last_run_end_s: 3,
        };
        let bytes = encode_times(&times);
        let long = |numbers: &[u64]| numbers.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
        let short = |numbers: &[u32]| numbers.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
        let head = [b"\x89dcTMS\x1a\n\x01\0".to_vec(), long(&[1, 2, 3, 4, 5]), short(&[6])];
        let field = [vec![1], short(&[16, 17, 1, 1]), vec![18, 0]];
        let runs = [short(&[1, 1]), long(&[12, 13, 14]), vec![1], short(&[1, 8, 9, 10, 11])];
        assert_eq!(bytes[..bytes.len() - 4], [head.concat(), field.concat(), runs.concat()].concat());
        let failed = KernelMeasurements { has_failed_prediction: true, ..times.clone() };
        assert_eq!(decode_times(&encode_times(&failed)), Ok(failed));
        assert_eq!(decode_times(&bytes), Ok(times));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 4;
            assert!(decode_times(&changed).is_err() && decode_times(&bytes[..at]).is_err(), "{at}");
        }
    }
}
