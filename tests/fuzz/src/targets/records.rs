//! Job records, headers of record files, and cost files, decoded from memory.

use crate::checksums;
use dc_model::cost::{CostField, KernelMeasurements, RankTiming};
use dc_model::job::ContentHash;
use dc_model::{Attempt, CostSums, JobUuid, SubtaskId};
use dc_spool::cost::{self, CostEntry, CostKey, KernelCost};
use dc_spool::header::{RecordFileHeader, RecordFileKind};
use dc_spool::job;

/// A job record; if the first byte is odd, its checksums are corrected first.
pub fn job(data: &[u8]) {
    let Some((selector, file)) = data.split_first() else { return };
    let mut file = file.to_vec();
    if selector % 2 == 1 {
        checksums::fix_record_file(&mut file);
    }
    let Ok(record) = job::decode(&file) else { return };
    let again = job::encode(&record);
    assert_eq!(job::decode(&again), Ok(record), "encoded and decoded again");
}

/// A placeholder: the real seeds are in the stored corpus.
pub fn placeholder_seeds() -> Vec<Vec<u8>> {
    vec![vec![0]]
}

/// The header of a record file of any kind.
pub fn header(data: &[u8]) {
    let Some((selector, file)) = data.split_first() else { return };
    let kind = RecordFileKind::ALL[usize::from(selector / 2) % RecordFileKind::ALL.len()];
    let mut file = file.to_vec();
    if selector % 2 == 1 {
        checksums::fix_record_file(&mut file);
    }
    let Ok((header, more, payload)) = RecordFileHeader::decode(kind, &file) else { return };
    let _ = header.check_payload(payload);
    let mut again = header.encode(kind, more);
    again.extend_from_slice(payload);
    assert_eq!(
        RecordFileHeader::decode(kind, &again),
        Ok((header, more, payload)),
        "encoded and decoded again"
    );
}

pub fn header_seeds() -> Vec<Vec<u8>> {
    let kinds = RecordFileKind::ALL.iter().enumerate();
    kinds
        .map(|(index, kind)| {
            let header = RecordFileHeader {
                job: JobUuid([7; 16]),
                subtask: SubtaskId(3),
                attempt: Attempt(2),
                step: 120,
                payload_bytes: 4,
                payload_crc: crc32c::crc32c(b"data"),
            };
            [&[index as u8 * 2], &header.encode(*kind, &[1; 8])[..], b"data"].concat()
        })
        .collect()
}

const KERNEL: ContentHash = ContentHash(0x0102_0304_0506_0708);

/// Fuzzes a cost file, which stores a kernel's measurements.
pub fn cost(data: &[u8]) {
    let Some((selector, file)) = data.split_first() else { return };
    let mut file = file.to_vec();
    if selector % 2 == 1 {
        checksums::fix_trailing_crc(&mut file);
    }
    if let Ok(times) = cost::decode_times(&file) {
        // The last field is read even if it has its default, but is then not written.
        let written = cost::encode_times(&times);
        let (content, _checksum) = written.split_last_chunk::<4>().unwrap();
        assert!(matches!(file.strip_prefix(content), Some([_, _, _, _] | [0, _, _, _, _])));
    }
    let Ok(cost) = cost::decode(KERNEL, &file) else { return };
    assert_eq!(cost::encode(&cost), file, "one content has one spelling");
    for entry in &cost.entries {
        // New measurements are added to whatever the file contains: no sum may overflow.
        let mut more = cost.clone();
        more.add(entry.key, entry.sums, entry.last_s);
        more.add(CostKey { node: !entry.key.node, ..entry.key }, entry.sums, 0);
        assert!(more.entries.len() <= cost::ENTRIES_MAX);
        assert!(more.entries.iter().all(|entry| entry.sums.is_plausible()), "{more:?}");
    }
}

pub fn cost_seeds() -> Vec<Vec<u8>> {
    let entry = |node, x: u128| CostEntry {
        key: CostKey { node, arguments: 9 },
        last_s: 1_700_000_000,
        sums: CostSums { shift: 0, weight: 1, x, y: x, xx: x * x, xy: x * x },
    };
    let with = |entries| cost::encode(&KernelCost { kernel: KERNEL, entries });
    let blocks = vec![dc_model::GridBlock { x0: 0, y0: 0, x1: 2, y1: 3 }];
    let times = KernelMeasurements {
        runs: vec![vec![RankTiming { key: 1, blocks, ns: 2, core_key: 3, may_be_slow_core: false }]],
        cost_field: Some(CostField { tile_size: (1, 3), columns: 2, values: vec![4, 5] }),
        ..KernelMeasurements::default()
    };
    [with(Vec::new()), with(vec![entry(1, 5), entry(2, 1 << 40)]), cost::encode_times(&times)]
        .into_iter()
        .flat_map(|file| [0u8, 1].map(|selector| [&[selector], &file[..]].concat()))
        .collect()
}
