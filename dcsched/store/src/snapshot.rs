//! A snapshot: the scheduler's state as of one record, in chunks with a checksum each, and a digest of the
//! whole. It appears under its name only when complete, and never changes.

use crate::{ClusterUuid, layout};
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::{Attempt, JobUuid, SegmentedBuffer, SubtaskId};
use dc_spool::header::{HEADER_BYTES, HeaderError, RecordFileHeader, RecordFileKind};
use dc_sys::files::{FileError, OpenDir};
use thiserror::Error;
use xxhash_rust::xxh3::Xxh3;

pub const SNAPSHOT_HEADER_BYTES: usize = HEADER_BYTES + HEADER_EXTENSION_BYTES;

/// Bytes of scheduler state in one chunk of a snapshot file; the last chunk may have fewer.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// Size of the header in front of each chunk of a snapshot file.
pub const SNAPSHOT_CHUNK_HEADER_BYTES: usize = 16;

/// The largest state that is written or read: 4 GiB.
pub const STATE_BYTES_MAX: u64 = 4 << 30;

const HEADER_EXTENSION_BYTES: usize = 32;
const CHUNK_ALIGN_BYTES: usize = 8;

/// A snapshot's number, and the journal record up to which it reaches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotPosition {
    pub number: u32,
    /// The last record that the snapshot covers; 0 for none.
    pub seq: u64,
    pub crc: u32,
    /// The epoch in which the snapshot was written.
    pub epoch: u32,
}

/// A snapshot that was read and verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LoadedSnapshot {
    pub position: SnapshotPosition,
    pub state: Vec<u8>,
    /// XXH3-128 of the state.
    pub digest: u128,
    pub file_bytes: u64,
}

/// Why a snapshot cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(crate) enum SnapshotReadError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error("chunk {0} is damaged")]
    Chunk(u32),
    #[error("it has bytes after its last chunk")]
    Trailing,
    #[error("its checksum does not match its state")]
    Digest,
}

fn encode_snapshot_header(
    cluster: ClusterUuid,
    position: SnapshotPosition,
    state_bytes: u64,
    state_crc: u32,
    digest: u128,
) -> Vec<u8> {
    let mut more = ByteWriter { bytes: Vec::with_capacity(HEADER_EXTENSION_BYTES) };
    more.u64(position.seq);
    more.u32(position.crc);
    more.u32(position.epoch);
    more.raw(&digest.to_le_bytes());
    let header = RecordFileHeader {
        job: JobUuid(cluster.0),
        subtask: SubtaskId(0),
        attempt: Attempt(0),
        step: u64::from(position.number),
        payload_bytes: state_bytes,
        payload_crc: state_crc,
    };
    header.encode(RecordFileKind::Snapshot, &more.bytes)
}

/// Writes a snapshot atomically and durably, and returns its digest.
pub(crate) fn write(
    dir: &OpenDir,
    cluster: ClusterUuid,
    position: SnapshotPosition,
    state: &SegmentedBuffer,
) -> Result<u128, FileError> {
    let (mut hasher, mut crc) = (Xxh3::new(), 0);
    for piece in state.iter() {
        hasher.update(piece);
        crc = crc32c::crc32c_append(crc, piece);
    }
    let digest = hasher.digest128();
    let head = encode_snapshot_header(cluster, position, state.len() as u64, crc, digest);
    let mut file = dir.new_file(layout::FILE_MODE)?;
    let chunks = state.len().div_ceil(SNAPSHOT_CHUNK_BYTES);
    file.allocate(
        (head.len() + state.len().next_multiple_of(CHUNK_ALIGN_BYTES) + chunks * SNAPSHOT_CHUNK_HEADER_BYTES)
            as u64,
    )?;
    file.append(&head)?;
    let seed = crc32c::crc32c(&head);
    let (mut chunk, mut index) = (vec![0; SNAPSHOT_CHUNK_HEADER_BYTES], 0);
    for mut piece in state.iter() {
        while !piece.is_empty() {
            let room = SNAPSHOT_CHUNK_HEADER_BYTES + SNAPSHOT_CHUNK_BYTES - chunk.len();
            let (now, behind) = piece.split_at(room.min(piece.len()));
            chunk.extend_from_slice(now);
            piece = behind;
            if now.len() == room {
                file.append(finish_chunk(seed, index, &mut chunk))?;
                file.write_back()?;
                chunk.truncate(SNAPSHOT_CHUNK_HEADER_BYTES);
                index += 1;
            }
        }
    }
    if chunk.len() > SNAPSHOT_CHUNK_HEADER_BYTES {
        file.append(finish_chunk(seed, index, &mut chunk))?;
    }
    file.commit_noreplace(layout::snapshot_name(position.number))?;
    Ok(digest)
}

/// Fills in the header of a snapshot chunk, for which `chunk` has room at its start, and pads the chunk.
fn finish_chunk(seed: u32, index: u32, chunk: &mut Vec<u8>) -> &[u8] {
    let len = (chunk.len() - SNAPSHOT_CHUNK_HEADER_BYTES) as u32;
    chunk.resize(chunk.len().next_multiple_of(CHUNK_ALIGN_BYTES), 0);
    let mut put = |at: usize, value: u32| {
        if let Some(place) = chunk.get_mut(at..at + 4) {
            place.copy_from_slice(&value.to_le_bytes());
        }
    };
    [(0, len), (4, index), (8, 0)].into_iter().for_each(|(at, value)| put(at, value));
    let crc = chunk_crc(seed, chunk);
    if let Some(place) = chunk.get_mut(12..16) {
        place.copy_from_slice(&crc.to_le_bytes());
    }
    chunk
}

/// Computes the CRC of a snapshot chunk as stored in the file, over all but the CRC's own four bytes.
fn chunk_crc(seed: u32, chunk: &[u8]) -> u32 {
    let head = chunk.get(..12).unwrap_or_default();
    let rest = chunk.get(SNAPSHOT_CHUNK_HEADER_BYTES..).unwrap_or_default();
    crc32c::crc32c_append(crc32c::crc32c_append(seed, head), rest)
}

/// Reads and verifies the snapshot with this number.
pub(crate) fn read(
    dir: &OpenDir,
    cluster: ClusterUuid,
    number: u32,
) -> Result<LoadedSnapshot, SnapshotReadError> {
    let mut state = Vec::new();
    // Grows chunk by chunk: a damaged length cannot ask for too much memory.
    let found = scan(dir, cluster, number, |part| state.extend_from_slice(part))?;
    Ok(LoadedSnapshot { state, ..found })
}

/// Verifies a snapshot while holding only one chunk in memory. The state is passed to `take` piece by piece, and is
/// empty in the result.
pub(crate) fn scan(
    dir: &OpenDir,
    cluster: ClusterUuid,
    number: u32,
    mut take: impl FnMut(&[u8]),
) -> Result<LoadedSnapshot, SnapshotReadError> {
    let file = dir.open_file(layout::snapshot_name(number))?;
    let head = file.read_prefix(SNAPSHOT_HEADER_BYTES as u64)?;
    let (header, position, digest) = decode_header(cluster, number, &head)?;
    let seed = crc32c::crc32c(&head);
    let (mut crc, mut hasher) = (0, Xxh3::new());
    let mut file_bytes = head.len() as u64;
    let (mut left, mut index) = (header.payload_bytes, 0u32);
    let mut chunk = Vec::new();
    while left > 0 {
        let len = left.min(SNAPSHOT_CHUNK_BYTES as u64) as usize;
        let whole = SNAPSHOT_CHUNK_HEADER_BYTES + len.next_multiple_of(CHUNK_ALIGN_BYTES);
        if file_bytes + whole as u64 > file.len_bytes() {
            return Err(SnapshotReadError::Chunk(index));
        }
        chunk.resize(whole, 0);
        file.read_exact_at(&mut chunk, file_bytes)?;
        let part = decode_chunk(seed, index, len, &chunk).ok_or(SnapshotReadError::Chunk(index))?;
        hasher.update(part);
        crc = crc32c::crc32c_append(crc, part);
        take(part);
        file_bytes += whole as u64;
        left -= len as u64;
        index += 1;
    }
    if file.len_bytes() != file_bytes {
        return Err(SnapshotReadError::Trailing);
    }
    if hasher.digest128() != digest || crc != header.payload_crc {
        return Err(SnapshotReadError::Digest);
    }
    Ok(LoadedSnapshot { position, state: Vec::new(), digest, file_bytes })
}

fn decode_header(
    cluster: ClusterUuid,
    number: u32,
    head: &[u8],
) -> Result<(RecordFileHeader, SnapshotPosition, u128), HeaderError> {
    let (found, more, _) = RecordFileHeader::decode(RecordFileKind::Snapshot, head)?;
    found.check_job(JobUuid(cluster.0))?;
    if found.step != u64::from(number) {
        return Err(HeaderError::Misplaced);
    }
    let (position, digest) = decode_header_fields(number, more).map_err(HeaderError::Content)?;
    let again = encode_snapshot_header(cluster, position, found.payload_bytes, found.payload_crc, digest);
    if again != head || found.payload_bytes > STATE_BYTES_MAX {
        return Err(HeaderError::Damaged);
    }
    Ok((found, position, digest))
}

fn decode_header_fields(number: u32, more: &[u8]) -> Result<(SnapshotPosition, u128), DecodeError> {
    let r = &mut ByteReader::new(more);
    let position = SnapshotPosition { number, seq: r.u64()?, crc: r.u32()?, epoch: r.u32()? };
    let digest = u128::from_le_bytes(r.array()?);
    r.expect_end()?;
    Ok((position, digest))
}

fn decode_chunk(seed: u32, index: u32, len: usize, chunk: &[u8]) -> Option<&[u8]> {
    let r = &mut ByteReader::new(chunk);
    let head = (r.u32().ok()?, r.u32().ok()?, r.u32().ok()?);
    let crc = r.u32().ok()?;
    let (state, padding) = r.rest().split_at_checked(len)?;
    let good =
        head == (len as u32, index, 0) && crc == chunk_crc(seed, chunk) && padding.iter().all(|b| *b == 0);
    good.then_some(state)
}
