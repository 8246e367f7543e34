//! A PMIx server for the ranks of an MPI job on one node, by which Open MPI's ranks find each other. It is a
//! separate process, since the library (libpmix, found at run time) starts threads and listens. The starter
//! talks to it over a socket; when that is closed, the server exits.

mod abi;
mod callbacks;
mod library;
mod locality;
pub mod protocol;

use dc_host::launch::PMI_FD;
use dc_host::process::syscalls::own_received_fd;
use dc_model::wire::FrameBuffer;
use library::PmixLibrary;
use protocol::{FromPmixServer, ToPmixServer};
use std::io::{ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, channel};

const SOCKET_READ_BYTES: usize = 64 << 10;

/// The entry point when the first argument is [`protocol::PMIX_ROLE_ARG`].
pub fn main() -> ExitCode {
    match serve(&UnixStream::from(own_received_fd(PMI_FD))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::from(dc_model::exit::DC_ERROR),
    }
}

fn serve(socket: &UnixStream) -> std::io::Result<()> {
    let mut library = Err(String::new());
    for message in start_reader(socket.try_clone()?)? {
        match message {
            ToPmixServer::PmixJobInfo(job) => library = PmixLibrary::init(job, socket.try_clone()?),
            ToPmixServer::PmixWorldInfo(what) => {
                let world = what.number;
                callbacks::send_to_starter(&match library
                    .as_ref()
                    .map_err(String::clone)
                    .and_then(|it| it.register(&what))
                {
                    Ok(variables) => FromPmixServer::Ready { world, variables },
                    Err(why) => FromPmixServer::Failed { world, why },
                });
            }
            ToPmixServer::MpiServiceReply { ticket, reply } => callbacks::complete_call(ticket, reply),
            ToPmixServer::Addresses(of) => library.iter().for_each(|library| library.send_addresses(of)),
        }
    }
    Ok(())
}

/// Reads the starter's messages in a separate thread: the starter does not read while it writes, so both sides could
/// otherwise deadlock.
fn start_reader(mut socket: UnixStream) -> std::io::Result<Receiver<ToPmixServer>> {
    let (sender, messages) = channel();
    let mut frames = FrameBuffer::default();
    let mut bytes = vec![0; SOCKET_READ_BYTES];
    let mut message = Vec::new();
    std::thread::Builder::new().spawn(move || -> Option<()> {
        loop {
            match socket.read(&mut bytes) {
                Ok(count) if count > 0 => frames.push(&bytes[..count]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                _ => return None,
            }
            while let Some((kind, body)) = frames.next_frame().ok()? {
                message.extend_from_slice(body);
                if kind != protocol::CONTINUED_FRAME_KIND {
                    sender.send(protocol::decode(&std::mem::take(&mut message)).ok()?).ok()?;
                }
            }
        }
    })?;
    Ok(messages)
}
