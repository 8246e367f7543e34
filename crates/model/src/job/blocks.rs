//! Hashes of a domain's blocks, stored so that a later run can detect which blocks were edited.

use super::JobRecord;
use crate::codec::{ByteReader, ByteWriter, DecodeError};
use crate::{GiveUp, Record};

pub(super) const BLOCKS_SECTION: u16 = 0x5f;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DomainBlocks {
    /// Width and height, if the domain was cut into uniform tiles.
    pub tile: Option<(u32, u32)>,
    /// The version of each subtask's block.
    pub versions: Vec<BlockVersion>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockVersion {
    /// Hash of the block's cells.
    pub hash: u64,
    /// The journal's records up to this number are about an earlier version of the block.
    pub since_seq: u64,
}

impl DomainBlocks {
    pub(super) fn encode(&self, w: &mut ByteWriter) {
        let (width, height) = self.tile.unwrap_or_default();
        w.u32(width);
        w.u32(height);
        for version in &self.versions {
            w.u64(version.hash);
            w.u64(version.since_seq);
        }
    }

    pub(super) fn decode(r: &mut ByteReader<'_>, subtasks: u32) -> Result<Self, DecodeError> {
        let tile = Some((r.u32()?, r.u32()?)).filter(|tile| *tile != (0, 0));
        let versions = (0..subtasks).map(|_| Ok(BlockVersion { hash: r.u64()?, since_seq: r.u64()? }));
        Ok(Self { tile, versions: versions.collect::<Result<_, _>>()? })
    }
}

impl JobRecord {
    /// Filters a job's journal down to what applies to this job record's version of the domain. Attempts on an earlier
    /// version of a block only use up their numbers, and the job's merges and ends before the last edit are left out.
    pub fn current_journal<'a>(&'a self, journal: &'a [(u64, Record)]) -> impl Iterator<Item = Record> + 'a {
        let blocks = self.domain.as_ref().and_then(|domain| domain.blocks.as_ref());
        let versions = blocks.map_or(&[][..], |blocks| &blocks.versions);
        let edit_seq = versions.iter().map(|version| version.since_seq).max().unwrap_or(0);
        let current = move |(seq, record): &(u64, Record)| {
            let is_outdated = match record.subtask() {
                Some(subtask) => versions.get(subtask.index()).is_some_and(|block| *seq <= block.since_seq),
                None => *seq <= edit_seq && !matches!(record, Record::Epoch { .. } | Record::Node { .. }),
            };
            match *record {
                _ if !is_outdated => [Some(record.clone()), None],
                Record::Granted { subtask, attempt }
                    if self.subtasks.get(subtask).is_some_and(|it| it.cells > 0) =>
                {
                    [Some(record.clone()), Some(Record::GivenUp { subtask, attempt, why: GiveUp::RunLost })]
                }
                _ => [None, None],
            }
        };
        journal.iter().flat_map(current).flatten()
    }
}
