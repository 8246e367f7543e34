//! The messages between a starter and its PMIx server.

use dc_model::codec::{DecodeError, Reader, Writer};
use dc_model::wire::frame;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

/// The first argument of the program as a PMIx server.
pub const PMIX_WORD: &str = "pmix";
/// Open MPI's session directory, within the library's.
pub const SESSION: &str = "session";

/// A job, as described to one node's server.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Begin {
    /// A namespace that no other job on this host has.
    pub nspace: String,
    /// The names of its nodes.
    pub hosts: Vec<Vec<u8>>,
    /// The node of each rank.
    pub nodes: Vec<u32>,
    /// The number of the program of each rank on this node.
    pub programs: Vec<u32>,
    /// The index of this node.
    pub node: u32,
    /// The directory for the library's files.
    pub directory: PathBuf,
    /// The libpmix of the ranks' MPI; empty if none is known.
    pub library: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ToServer {
    Begin(Begin),
    /// All nodes have reached the fence: the combined bytes of all of them.
    Fenced(Vec<u8>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FromServer {
    /// Ranks can be started, each with these variables.
    Ready(Vec<Vec<Vec<u8>>>),
    /// The server cannot work, for this reason.
    Failed(String),
    /// All ranks of this node have reached a fence with those of other nodes: this node's bytes.
    Fence(Vec<u8>),
    Connected {
        rank: u32,
    },
    Finalized {
        rank: u32,
    },
    Aborted {
        rank: u32,
        code: i32,
    },
    /// A rank has called MPI_Comm_spawn, and gets an error.
    Spawn,
}

fn put_list(w: &mut Writer, list: &[Vec<u8>]) {
    w.u32(list.len() as u32);
    list.iter().for_each(|item| w.bytes(item));
}

fn get_list(r: &mut Reader<'_>) -> Result<Vec<Vec<u8>>, DecodeError> {
    (0..r.count(4)?).map(|_| Ok(r.bytes()?.to_vec())).collect()
}

fn put_numbers(w: &mut Writer, list: &[u32]) {
    w.u32(list.len() as u32);
    list.iter().for_each(|number| w.u32(*number));
}

fn get_numbers(r: &mut Reader<'_>) -> Result<Vec<u32>, DecodeError> {
    (0..r.count(4)?).map(|_| r.u32()).collect()
}

fn text(r: &mut Reader<'_>) -> Result<String, DecodeError> {
    Ok(String::from_utf8_lossy(r.bytes()?).into_owned())
}

impl ToServer {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Begin(begin) => frame(&mut out, 1, |w| {
                w.bytes(begin.nspace.as_bytes());
                put_list(w, &begin.hosts);
                put_numbers(w, &begin.nodes);
                put_numbers(w, &begin.programs);
                w.u32(begin.node);
                w.bytes(begin.directory.as_os_str().as_bytes());
                w.bytes(&begin.library);
            }),
            Self::Fenced(bytes) => frame(&mut out, 2, |w| w.bytes(bytes)),
        }
        out
    }

    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(body);
        Ok(match kind {
            1 => Self::Begin(Begin {
                nspace: text(r)?,
                hosts: get_list(r)?,
                nodes: get_numbers(r)?,
                programs: get_numbers(r)?,
                node: r.u32()?,
                directory: std::ffi::OsString::from_vec(r.bytes()?.to_vec()).into(),
                library: r.bytes()?.to_vec(),
            }),
            2 => Self::Fenced(r.bytes()?.to_vec()),
            _ => return Err(DecodeError::Unknown("message")),
        })
    }
}

impl FromServer {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Ready(ranks) => frame(&mut out, 1, |w| {
                w.u32(ranks.len() as u32);
                ranks.iter().for_each(|variables| put_list(w, variables));
            }),
            Self::Failed(text) => frame(&mut out, 2, |w| w.bytes(text.as_bytes())),
            Self::Fence(bytes) => frame(&mut out, 3, |w| w.bytes(bytes)),
            Self::Connected { rank } => frame(&mut out, 4, |w| w.u32(*rank)),
            Self::Finalized { rank } => frame(&mut out, 5, |w| w.u32(*rank)),
            Self::Aborted { rank, code } => frame(&mut out, 6, |w| {
                w.u32(*rank);
                w.i32(*code);
            }),
            Self::Spawn => frame(&mut out, 7, |_| ()),
        }
        out
    }

    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(body);
        Ok(match kind {
            1 => Self::Ready((0..r.count(4)?).map(|_| get_list(r)).collect::<Result<_, _>>()?),
            2 => Self::Failed(text(r)?),
            3 => Self::Fence(r.bytes()?.to_vec()),
            4 => Self::Connected { rank: r.u32()? },
            5 => Self::Finalized { rank: r.u32()? },
            6 => Self::Aborted { rank: r.u32()?, code: r.i32()? },
            7 => Self::Spawn,
            _ => return Err(DecodeError::Unknown("message")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::wire::FrameBuffer;

    #[test]
    fn messages_are_read_as_they_were_written() {
        let of = |bytes: Vec<u8>| {
            let mut frames = FrameBuffer::default();
            frames.push(&bytes);
            let (kind, body) = frames.next_frame().unwrap().unwrap();
            (kind, body.to_vec())
        };
        let begin = Begin {
            nspace: "a".into(),
            hosts: vec![b"n1".to_vec(), b"n2".to_vec()],
            nodes: vec![0, 1],
            programs: vec![2],
            node: 1,
            directory: "/d".into(),
            library: b"/l".to_vec(),
        };
        for message in [ToServer::Begin(begin), ToServer::Fenced(b"x".to_vec())] {
            let (kind, body) = of(message.encode());
            assert_eq!(ToServer::decode(kind, &body), Ok(message));
        }
        for message in [
            FromServer::Ready(vec![vec![b"A=1".to_vec()], vec![]]),
            FromServer::Failed("no".into()),
            FromServer::Fence(vec![0]),
            FromServer::Connected { rank: 1 },
            FromServer::Finalized { rank: 2 },
            FromServer::Aborted { rank: 3, code: -4 },
            FromServer::Spawn,
        ] {
            let (kind, body) = of(message.encode());
            assert_eq!(FromServer::decode(kind, &body), Ok(message));
        }
    }
}
