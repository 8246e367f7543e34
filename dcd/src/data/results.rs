//! Sends results to commands. Only files with a result's location and name are opened, relative to the job's directory
//! and without following links; names are built from numbers. A result whose header differs from the journal's entry
//! counts as missing.

use dc_model::JobUuid;
use dc_model::cluster::data::{CHUNK_BYTES_MAX, DataReply, ResultRequest};
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_spool::layout;
use dc_spool::result::ResultReader;
use dc_starter::client::NodeJobDir;
use std::io;
use std::path::Path;

/// Sends the requested subtask results to the client, one after another.
pub(super) fn send_results(
    channel: &mut BlockingConn<'_>,
    job_dirs: &[NodeJobDir],
    job: JobUuid,
    wanted: &[ResultRequest],
) -> Result<(), BlockingConnError> {
    let why_not = "the job is not on this node";
    let mut chunk = vec![0; CHUNK_BYTES_MAX];
    for (index, one) in (0u32..).zip(wanted) {
        send_result(channel, (job, job_dirs), index, one, &mut chunk, why_not)?;
    }
    channel.send(&DataReply::Done)
}

fn send_result(
    channel: &mut BlockingConn<'_>,
    (job, job_dirs): (JobUuid, &[NodeJobDir]),
    index: u32,
    one: &ResultRequest,
    chunk: &mut [u8],
    why_not: &str,
) -> Result<(), BlockingConnError> {
    let mut why = why_not.to_owned();
    for job_dir in job_dirs {
        let name = format!("{}/{}", layout::RESULT_DIR, layout::result(one.subtask, one.attempt));
        let named = job_dir.dir().join(&name);
        let reader = match job_dir
            .open_in_job(&name)
            .map_err(|error| describe_open_error(&named, &error))
            .and_then(|file| {
                let reader = ResultReader::from_file(file, &named, job, one.subtask, one.attempt);
                reader.map_err(|error| error.to_string())
            }) {
            Ok(reader) if reader.meta() == one.meta && one.offset <= one.meta.len => reader,
            Ok(_) => {
                why = "the result does not match the journal".to_owned();
                continue;
            }
            Err(error) => {
                why = error;
                continue;
            }
        };
        let (head, mut at) = (reader.format(), one.offset);
        let mut is_first = true;
        while is_first || at < one.meta.len {
            let left = usize::try_from(one.meta.len - at).unwrap_or(usize::MAX);
            let Some(buffer) = chunk.get_mut(..left.min(CHUNK_BYTES_MAX)) else { break };
            if let Err(error) = reader.read_at(at, buffer) {
                if is_first {
                    return send_no_result(channel, index, error.to_string());
                }
                // The announced data cannot be sent, so the connection has to end.
                return Err(BlockingConnError::Refused(error.to_string()));
            }
            at += buffer.len() as u64;
            let bytes = buffer.to_vec();
            channel.send(&if is_first {
                DataReply::Result {
                    index,
                    dtype: head.dtype as u8,
                    layout: head.layout as u8,
                    values_per_cell: head.values_per_cell,
                    bytes: one.meta.len - one.offset,
                    chunk: bytes,
                }
            } else {
                DataReply::Chunk(bytes)
            })?;
            is_first = false;
        }
        return Ok(());
    }
    send_no_result(channel, index, why)
}

fn describe_open_error(named: &Path, error: &io::Error) -> String {
    format!("{}: {error}", named.to_string_lossy().escape_debug())
}

fn send_no_result(
    channel: &mut BlockingConn<'_>,
    index: u32,
    mut why: String,
) -> Result<(), BlockingConnError> {
    let mut end = why.len().min(1000);
    while !why.is_char_boundary(end) {
        end -= 1;
    }
    why.truncate(end);
    channel.send(&DataReply::NoResult { index, why })
}
