//! Copies the files of peers and tokens to the standbys, as records of the journal. A leader begins with each whole
//! file, which undoes what an earlier leader changed but never committed; after that it sends changed lines.

use crate::daemon::settings::DaemonSettings;
use dc_model::codec::{ByteFormat, ByteLayout, ByteReader, ByteWriter, DecodeError};
use dc_model::layouts;
use dc_net::{ReplicatedTextFile, UntrustedFileError};
use dcsched_store::PAYLOAD_BYTES_MAX;
use std::collections::BTreeSet;

/// Journal record type for a piece of a [`KeyFileChange`]: one byte of flags, then the piece's bytes.
pub const KEY_FILE_CHANGE_RECORD_TYPE: u16 = 64;
const FIRST_PIECE_FLAG: u8 = 1;
const LAST_PIECE_FLAG: u8 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum KeyFileKind {
    Peers,
    Tokens,
}

/// A change of the peers file or the tokens file, as journalled for the standbys. Applying a change twice is harmless,
/// so a standby may write the file before it stores the record.
#[derive(Clone, PartialEq, Eq, Debug)]
enum KeyFileChange {
    /// Replaces the whole file. An empty text stands for a missing file.
    Whole {
        file: KeyFileKind,
        text: String,
    },
    Lines {
        file: KeyFileKind,
        removed: Vec<String>,
        added: Vec<String>,
    },
}

struct KeyChangeFormat;

impl ByteFormat for KeyChangeFormat {}

layouts! { KeyChangeFormat;
    enum KeyFileKind: u8, "file of keys" { 1 => Peers, 2 => Tokens }
    enum KeyFileChange: u8, "change of keys" { 1 => Whole { file, text }, 2 => Lines { file, removed, added } }
}

impl KeyFileChange {
    fn between(file: KeyFileKind, old: Option<&str>, new: &str) -> Self {
        let lacking = |of: &str, among: &str| {
            let among: BTreeSet<_> = among.lines().collect();
            of.lines().filter(|line| !among.contains(line)).map(str::to_owned).collect()
        };
        let lines = old.filter(|old| !old.is_empty()).and_then(|old| {
            let change = Self::Lines { file, removed: lacking(old, new), added: lacking(new, old) };
            if change.applied_to(old) == new { Some(change) } else { None }
        });
        lines.unwrap_or_else(|| Self::Whole { file, text: new.to_owned() })
    }

    fn applied_to(&self, old: &str) -> String {
        match self {
            Self::Whole { text, .. } => text.clone(),
            Self::Lines { removed: gone, added, .. } => {
                let removed: BTreeSet<_> = gone.iter().chain(added).map(String::as_str).collect();
                let kept = old.lines().filter(|line| !removed.contains(line));
                kept.chain(added.iter().map(String::as_str)).flat_map(|line| [line, "\n"]).collect()
            }
        }
    }

    fn payloads(&self) -> Vec<Vec<u8>> {
        let mut w = ByteWriter::new();
        KeyChangeFormat::put(self, &mut w);
        let pieces = w.bytes.chunks(PAYLOAD_BYTES_MAX - 1);
        let last = pieces.len() - 1;
        let flags = |nth| (u8::from(nth == 0) * FIRST_PIECE_FLAG) | (u8::from(nth == last) * LAST_PIECE_FLAG);
        pieces.enumerate().map(|(nth, piece)| [&[flags(nth)], piece].concat()).collect()
    }
}

/// Reassembles changes of the peers and tokens files from the journal records into which they were split.
#[derive(Default, Debug)]
pub struct KeyChangeAssembler(Vec<u8>);

impl KeyChangeAssembler {
    /// Consumes the journal's next record, of any type, and returns a change of a key file once it is complete. If a
    /// leader died between two pieces, its partial change is dropped.
    fn push(&mut self, kind: u16, payload: &[u8]) -> Result<Option<KeyFileChange>, DecodeError> {
        let (KEY_FILE_CHANGE_RECORD_TYPE, Some((flags, piece))) = (kind, payload.split_first()) else {
            self.0.clear();
            return Ok(None);
        };
        if flags & FIRST_PIECE_FLAG != 0 {
            self.0.clear();
        }
        self.0.extend_from_slice(piece);
        if flags & LAST_PIECE_FLAG == 0 {
            return Ok(None);
        }
        KeyChangeFormat::get(&mut ByteReader::new(&std::mem::take(&mut self.0))).map(Some)
    }
}

#[derive(Debug)]
pub struct ReplicatedKeyFiles {
    peers: ReplicatedTextFile,
    tokens: ReplicatedTextFile,
    /// The texts that the journal has, on a leader.
    journalled_texts: [Option<String>; 2],
    pieces: KeyChangeAssembler,
}

impl ReplicatedKeyFiles {
    pub fn open(settings: &DaemonSettings) -> Result<Self, UntrustedFileError> {
        let peers = ReplicatedTextFile::peers(&settings.peers)?;
        let tokens = ReplicatedTextFile::tokens(&settings.tokens)?;
        Ok(Self { peers, tokens, journalled_texts: [None, None], pieces: KeyChangeAssembler::default() })
    }

    fn file(&mut self, which: KeyFileKind) -> &mut ReplicatedTextFile {
        match which {
            KeyFileKind::Peers => &mut self.peers,
            KeyFileKind::Tokens => &mut self.tokens,
        }
    }

    /// On the leader: returns journal payloads for the changes of the peers and tokens files since the last call. A
    /// file that cannot be read is left out.
    pub fn take_changes(&mut self) -> Vec<Vec<u8>> {
        let mut payloads = Vec::new();
        // In the order in which a join writes them, so that a token is never free after its key is trusted.
        for which in [KeyFileKind::Tokens, KeyFileKind::Peers] {
            let Some(text) = self.file(which).read_if_changed() else { continue };
            let shared = &mut self.journalled_texts[which as usize];
            if shared.as_ref() != Some(&text) {
                payloads.extend(KeyFileChange::between(which, shared.as_deref(), &text).payloads());
                *shared = Some(text);
            }
        }
        payloads
    }

    /// On a standby: reads a record from its own journal without changing the key files, since a stored record was
    /// already applied.
    pub fn on_stored(&mut self, kind: u16, payload: &[u8]) {
        // The snapshot never divides a change, so only a complete one can be unreadable.
        let _ = self.pieces.push(kind, payload);
    }

    /// On a standby: durably applies the leader's next journal record to the peers or tokens file, if it completes a
    /// change of one.
    pub fn apply(&mut self, kind: u16, payload: &[u8]) -> Result<(), String> {
        let change = self.pieces.push(kind, payload).map_err(|error| format!("a change of keys {error}"))?;
        let Some(change @ (KeyFileChange::Whole { file, .. } | KeyFileChange::Lines { file, .. })) = &change
        else {
            return Ok(());
        };
        self.file(*file).edit(|old| change.applied_to(old)).map_err(|error| error.to_string())
    }

    pub fn has_partial_change(&self) -> bool {
        !self.pieces.0.is_empty()
    }
}

#[cfg(test)]
#[path = "keys_tests.rs"]
mod tests;
