//! Reads a job's output files as they grow. Several nodes may write one path: a file that they share is read once, and
//! files on their own disks each by itself.

use super::names::OutputStream;
use super::nodes::{FoundPiece, NodeOutputReader};
use super::{LogEvent, LogFile};
use dc_model::SubtaskId;
use dc_model::cluster::NodeRow;
use dc_model::cluster::data::{CHUNK_BYTES_MAX, SharedFileId};
use dc_sys::files::escaped;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

/// This many bytes are read again with each piece, to notice a file that was truncated and has grown since.
const OVERLAP_BYTES: usize = 256;

/// A file that seems changed by less than this after its job's end may only be on a host whose clock is ahead.
const CLOCK_SKEW_MS_MAX: u64 = 2000;

/// How far a file has been read.
struct FileCursor {
    id: SharedFileId,
    file: Arc<LogFile>,
    offset: u64,
    last_bytes: Vec<u8>,
}

/// A path as one node sees it.
pub(super) struct FileSource {
    stream: OutputStream,
    path: PathBuf,
    pub node: u32,
    /// The subtasks that have written here since the file was last read to its end without any of them running.
    pub writers: Vec<SubtaskId>,
    /// The index of the file's cursor among those of its path.
    cursor: Option<usize>,
    /// The file's length when this round of reading began. A round ends there, however fast the file grows.
    round_end: Option<u64>,
    /// Why the last read failed.
    pub problem: Option<String>,
    /// Whether the job may never have written this file.
    pub is_optional: bool,
    row: Option<String>,
}

#[derive(Default)]
pub(super) struct OutputFiles {
    pub sources: Vec<FileSource>,
    source_index: HashMap<(PathBuf, u32), usize>,
    cursors: HashMap<PathBuf, Vec<FileCursor>>,
    /// When the job ended, if that was before the reading began.
    pub ended_unix_ms: Option<u64>,
    /// Whether later writers may only have added to the files.
    pub are_shared: bool,
}

impl OutputFiles {
    pub fn add(
        &mut self,
        (stream, path): (OutputStream, PathBuf),
        node: u32,
        (writer, row): (SubtaskId, Option<&str>),
        is_optional: bool,
    ) {
        let index = *self.source_index.entry((path.clone(), node)).or_insert(self.sources.len());
        if index == self.sources.len() {
            let (writers, cursor, round_end, problem) = (Vec::new(), None, None, None);
            self.sources.push(FileSource {
                stream,
                path,
                node,
                writers,
                cursor,
                round_end,
                problem,
                is_optional,
                row: row.map(str::to_owned),
            });
        }
        self.sources[index].row.take_if(|first| Some(first.as_str()) != row);
        self.sources[index].writers.push(writer);
    }

    /// Reads the next piece of a source into `events`. Returns whether this round has more of it.
    pub fn read(
        &mut self,
        index: usize,
        node: Option<&NodeRow>,
        reader: &mut NodeOutputReader,
        events: &mut Vec<LogEvent>,
    ) -> bool {
        let source = &mut self.sources[index];
        let cursors = self.cursors.entry(source.path.clone()).or_default();
        let known = source.cursor.map(|at| &cursors[at]);
        let (offset, limit) = match known {
            Some(cursor) => (cursor.offset - cursor.last_bytes.len() as u64, CHUNK_BYTES_MAX as u32),
            None => (0, 0),
        };
        let round_end = source.round_end.take();
        let name = escaped(&source.path);
        let FoundPiece { piece, doubt } = match reader.read_file(node, &source.path, offset, limit) {
            Ok(Some(found)) => found,
            Ok(None) => {
                let place = node.map(|node| format!(" on {}", node.name)).unwrap_or_default();
                source.problem =
                    if source.is_optional { None } else { Some(format!("{name} does not exist{place}")) };
                return false;
            }
            Err(why) => {
                source.problem = Some(format!("cannot read {name}: {why}"));
                return false;
            }
        };
        source.problem = None;
        if !known.is_some_and(|it| it.id.is_same_file(piece.file)) {
            if let Some(why) = doubt.as_ref().filter(|_| known.is_some()) {
                source.problem = Some(format!("cannot read {name}: {why}"));
                return false;
            }
            let found = cursors.iter().position(|it| it.id.is_same_file(piece.file));
            if found.is_none() {
                let ended_ms = self.ended_unix_ms;
                let late_ms =
                    ended_ms.and_then(|end| reader.change_time(node, &source.path)?.checked_sub(end));
                if let Some(late_ms) = late_ms.filter(|ms| *ms > 0) {
                    let late = dc_model::format::format_duration(late_ms.saturating_mul(1_000_000));
                    let written = format!("{name} was written {late} after the job's end");
                    let is_certain = late_ms > CLOCK_SKEW_MS_MAX;
                    if is_certain && !self.are_shared {
                        source.problem = Some(format!(
                            "{written}, as by a later job, and is not shown; %j in -o gives each job its own file"
                        ));
                        return false;
                    }
                    if is_certain || !self.are_shared {
                        events
                            .push(LogEvent::Notice(format!("{written}, and may hold a later job's output")));
                    }
                }
                events.extend(known.map(|_| LogEvent::Notice(format!("{name} was replaced"))));
                events
                    .extend(doubt.map(|why| LogEvent::Notice(format!("{why}; {name} is read on this host"))));
                let node = node.filter(|_| known.is_none() && !cursors.is_empty()).map(|it| it.name.clone());
                let file = Arc::new(LogFile { path: source.path.clone(), node, row: source.row.clone() });
                cursors.push(FileCursor { id: piece.file, file, offset: 0, last_bytes: Vec::new() });
            }
            source.cursor = Some(found.unwrap_or(cursors.len() - 1));
            return true;
        }
        let Some(cursor) = source.cursor.map(|at| &mut cursors[at]) else { return false };
        let Some(new) = piece.bytes.strip_prefix(&cursor.last_bytes[..]) else {
            events.push(LogEvent::Notice(format!("{name} was truncated")));
            (cursor.offset, cursor.last_bytes) = (0, Vec::new());
            return true;
        };
        if new.is_empty() {
            return false;
        }
        cursor.offset += new.len() as u64;
        cursor.last_bytes = piece.bytes[piece.bytes.len().saturating_sub(OVERLAP_BYTES)..].to_vec();
        events.push(LogEvent::Text {
            stream: source.stream,
            file: Some(Arc::clone(&cursor.file)),
            rank: None,
            bytes: new.to_vec(),
        });
        source.round_end = Some(round_end.unwrap_or(piece.file_bytes)).filter(|end| cursor.offset < *end);
        source.round_end.is_some()
    }

    /// Whether a stream has several paths.
    pub fn has_several(&self, stream: OutputStream) -> bool {
        let mut paths = self.sources.iter().filter(|it| it.stream == stream).map(|it| &it.path);
        paths.next().is_some_and(|first| paths.any(|path| path != first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_again_after_it_was_truncated_or_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("out");
        let (mut files, mut reader) = (OutputFiles::default(), NodeOutputReader::new(None, 0));
        files.add((OutputStream::Stdout, path.clone()), 0, (SubtaskId(0), None), false);
        let mut round = || {
            let mut events = Vec::new();
            while files.read(0, None, &mut reader, &mut events) {}
            let text = |event| match event {
                LogEvent::Text { bytes, .. } => String::from_utf8(bytes).unwrap(),
                LogEvent::Notice(text) | LogEvent::Missing(text) => {
                    format!("[{}]", text.rsplit(' ').next().unwrap())
                }
            };
            (events.into_iter().map(text).collect::<String>(), files.sources[0].problem.is_some())
        };
        assert_eq!(round(), (String::new(), true));
        let long = "x".repeat(2 * CHUNK_BYTES_MAX);
        for (content, read) in [
            ("a\n", "a\n"),
            ("a\nb\n", "b\n"),
            ("longer\n", "[truncated]longer\n"),
            ("", "[truncated]"),
            (&long, &long),
        ] {
            std::fs::write(&path, content).unwrap();
            assert!(round() == (read.to_owned(), false), "{content:.9}");
        }
        std::fs::write(dir.path().join("new"), "c\n").unwrap();
        std::fs::rename(dir.path().join("new"), &path).unwrap();
        assert_eq!(round(), ("[replaced]c\n".to_owned(), false));
    }
}
