//! Prints a journal, one record a line, as far as it can be read. The caller describes the records' contents.

use crate::read::{self, JournalRecordRef, StoreTail};
use crate::segment::EPOCH_RECORD_TYPE;
use crate::{StoreError, layout, read_cluster_id};
use data_encoding::HEXLOWER;
use dc_model::codec::ByteReader;
use dc_spool::journal::frame;
use dc_sys::files::{OpenDir, escaped};
use serde_json::{Map, Value, json};
use std::io::{self, Write};
use std::path::Path;

/// A journal record's name and fields, for `dcsched dump`.
#[derive(Clone, PartialEq, Debug)]
pub struct RecordDescription {
    pub name: String,
    /// The record's fields, in order.
    pub fields: Vec<(String, Value)>,
}

/// A callback that describes a journal record, given its type and payload, for the types that the store's user defines.
pub type RecordDescriber<'a> = &'a dyn Fn(u16, &[u8]) -> RecordDescription;

/// How a dump is printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DumpFormat {
    /// One line of text a record.
    Text,
    /// One JSON object a line.
    Json,
}

/// Describes a record of unknown type by its bytes.
#[must_use]
pub fn describe_record_as_hex(kind: u16, payload: &[u8]) -> RecordDescription {
    let hex = HEXLOWER.encode(payload);
    let fields = vec![("bytes".into(), json!(payload.len())), ("hex".into(), json!(hex))];
    RecordDescription { name: format!("type-{kind}"), fields }
}

fn describe_epoch_record(payload: &[u8]) -> Option<RecordDescription> {
    let r = &mut ByteReader::new(payload);
    let (epoch, pid) = (r.u32().ok()?, r.u32().ok()?);
    r.expect_end().ok()?;
    Some(RecordDescription {
        name: "epoch".into(),
        fields: vec![("epoch".into(), json!(epoch)), ("pid".into(), json!(pid))],
    })
}

/// Prints a line for the newest snapshot and one for each record of the segments from it on, up to the first
/// damage, which is returned.
///
/// # Errors
/// The outer error is a failure to write to `out`. The inner error says why the journal could not be read completely.
pub fn dump(
    path: &Path,
    describe: RecordDescriber<'_>,
    format: DumpFormat,
    out: &mut dyn Write,
) -> io::Result<Result<StoreTail, StoreError>> {
    let opened = OpenDir::open(path).map_err(StoreError::from);
    let (dir, cluster) = match opened.and_then(|dir| read_cluster_id(&dir).map(|cluster| (dir, cluster))) {
        Ok(opened) => opened,
        Err(error) => return Ok(Err(error)),
    };
    let found = read::scan_unlocked_state_dir(&dir, cluster);
    if let Some(snapshot) = &found.snapshot {
        let (name, bytes, seq) =
            (layout::snapshot_name(snapshot.position.number), snapshot.state.len(), snapshot.position.seq);
        match format {
            DumpFormat::Text => writeln!(out, "{name}: {bytes} bytes of state after record {seq}")?,
            DumpFormat::Json => {
                let digest = format!("{:032x}", snapshot.digest);
                writeln!(out, "{}", json!({"snapshot": name, "bytes": bytes, "seq": seq, "digest": digest}))?;
            }
        }
    }
    for segment in &found.records.segments {
        for place in &segment.record_offsets {
            let bytes = segment.bytes.get(*place..).unwrap_or_default();
            let Some(frame) =
                frame::parse_with_payload_limit(segment.shared, crate::PAYLOAD_BYTES_MAX, bytes)
            else {
                continue;
            };
            let record = JournalRecordRef {
                seq: frame.seq,
                epoch: segment.header.epoch,
                kind: frame.type_number,
                payload: frame.payload,
            };
            write_record_line(record, describe, format, out)?;
        }
    }
    Ok(found.error.map_or(Ok(found.tail), Err))
}

fn write_record_line(
    record: JournalRecordRef<'_>,
    describe: RecordDescriber<'_>,
    format: DumpFormat,
    out: &mut dyn Write,
) -> io::Result<()> {
    let known = (record.kind == EPOCH_RECORD_TYPE).then(|| describe_epoch_record(record.payload)).flatten();
    let described = known.unwrap_or_else(|| describe(record.kind, record.payload));
    match format {
        DumpFormat::Text => {
            write!(out, "{} epoch={} {}", record.seq, record.epoch, escaped(&described.name))?;
            for (name, value) in &described.fields {
                match value {
                    Value::String(text) => write!(out, " {}={}", escaped(name), escaped(text))?,
                    other => write!(out, " {}={}", escaped(name), escaped(&other.to_string()))?,
                }
            }
            writeln!(out)
        }
        DumpFormat::Json => {
            let fields: Map<String, Value> = described.fields.into_iter().collect();
            let object = json!({
                "seq": record.seq, "epoch": record.epoch, "type": record.kind, "name": described.name,
                "fields": fields,
            });
            writeln!(out, "{object}")
        }
    }
}
