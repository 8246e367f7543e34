//! A PMIx server for the ranks of an MPI job on one node, by which Open MPI's ranks find each other. It is a
//! separate process, since the library (libpmix, found at run time) starts threads and listens. The starter
//! talks to it over a socket; when that is closed, the server exits.

mod abi;
mod calls;
mod library;
mod locality;
pub mod protocol;

use dc_host::launch::PMI;
use dc_host::process::calls::own;
use dc_model::wire::FrameBuffer;
use library::Library;
use protocol::{FromServer, ToServer};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::sync::mpsc::{Sender, channel};

const READ_BYTES: usize = 64 << 10;

/// The program, where its first argument is [`protocol::PMIX_WORD`].
#[must_use]
pub fn main() -> ExitCode {
    let failure = ExitCode::from(dc_model::exit::DC_ERROR);
    let mut socket = UnixStream::from(own(PMI));
    let (mut frames, mut message) = (FrameBuffer::default(), Vec::new());
    let mut library = Err(String::new());
    let mut bytes = vec![0; READ_BYTES];
    loop {
        match socket.read(&mut bytes) {
            Ok(0) => return ExitCode::SUCCESS,
            Ok(count) => frames.push(&bytes[..count]),
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(_) => return failure,
        }
        while let Ok(Some((kind, body))) = frames.next_frame() {
            message.extend_from_slice(body);
            if kind == protocol::CONTINUED {
                continue;
            }
            match protocol::decode(&std::mem::take(&mut message)) {
                Ok(ToServer::Begin(job)) => {
                    let Ok(messages) = start_writer(&socket) else { return failure };
                    library = Library::begin(job, messages);
                }
                Ok(ToServer::World(what)) => {
                    let world = what.number;
                    calls::tell(&match library
                        .as_ref()
                        .map_err(String::clone)
                        .and_then(|it| it.register(&what))
                    {
                        Ok(variables) => FromServer::Ready { world, variables },
                        Err(why) => FromServer::Failed { world, why },
                    });
                }
                Ok(ToServer::Reply { ticket, reply }) => calls::complete(ticket, reply),
                Ok(ToServer::Addresses(of)) => library.iter().for_each(|library| library.send_addresses(of)),
                Err(_) => return failure,
            }
        }
    }
}

fn start_writer(socket: &UnixStream) -> std::io::Result<Sender<Vec<u8>>> {
    let (mut socket, (sender, messages)) = (socket.try_clone()?, channel::<Vec<u8>>());
    std::thread::Builder::new()
        .spawn(move || messages.iter().try_for_each(|bytes| socket.write_all(&bytes)))?;
    Ok(sender)
}
