//! A PMIx server for the ranks of an MPI job on one node, by which Open MPI's ranks find each other. It is a
//! separate process, since the library (libpmix, found at run time) starts threads and listens. The starter
//! talks to it over a socket; when that is closed, the server exits.

mod library;
pub mod protocol;

use dc_host::launch::PMI;
use dc_host::process::calls::own;
use dc_model::wire::FrameBuffer;
use library::Library;
use protocol::{FromServer, ToServer};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

const READ_BYTES: usize = 64 << 10;

/// The program, where its first argument is [`protocol::PMIX_WORD`].
#[must_use]
pub fn main() -> ExitCode {
    let mut socket = UnixStream::from(own(PMI));
    let mut frames = FrameBuffer::default();
    let mut library = None;
    let mut bytes = vec![0; READ_BYTES];
    loop {
        match socket.read(&mut bytes) {
            Ok(0) => return ExitCode::SUCCESS,
            Ok(count) => frames.push(&bytes[..count]),
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(_) => return ExitCode::from(dc_model::exit::DC_ERROR),
        }
        while let Ok(Some((kind, body))) = frames.next_frame() {
            match (ToServer::decode(kind, body), &library) {
                (Ok(ToServer::Begin(begin)), None) => {
                    let begun = socket.try_clone().map_err(|error| error.to_string());
                    let said = match begun.and_then(|socket| Library::begin(&begin, socket)) {
                        Ok((begun, variables)) => {
                            library = Some(begun);
                            FromServer::Ready(variables)
                        }
                        Err(why) => FromServer::Failed(why),
                    };
                    if socket.write_all(&said.encode()).is_err() {
                        return ExitCode::SUCCESS;
                    }
                }
                (Ok(ToServer::Fenced(bytes)), Some(library)) => library.fenced(bytes),
                _ => return ExitCode::from(dc_model::exit::DC_ERROR),
            }
        }
    }
}
