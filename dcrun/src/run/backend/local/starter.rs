//! dcrun's connection to its local starter: batched messages in both directions, and the starter's exit.

use dc_host::process::calls::{End, signal_process};
use dc_model::JobUuid;
use dc_model::codec::DecodeError;
use dc_model::wire::{FrameBuffer, FromStarter, Hello, ToStarter};
use dc_starter::spawn::{SpawnError, Starter};
use nix::sys::signal::Signal;
use std::fs::{File, Metadata};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

const READ_BYTES: usize = 64 << 10;
/// Reports are acknowledged in batches of this size, so that acknowledgements rarely wake the starter.
const ACK_BATCH: u64 = 256;

/// The starter's executable, held open so that a new starter can be spawned after dc was upgraded or removed.
#[derive(Debug)]
pub struct Program {
    path: PathBuf,
    file: Option<File>,
}

impl Program {
    /// Opens the file. One that cannot be read can still be executed, as long as it is there.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self { file: File::open(&path).ok(), path }
    }

    /// The program's path or, if that is gone or names another file, the path of the open file.
    fn path(&self) -> PathBuf {
        let id = |meta: Metadata| (meta.dev(), meta.ino());
        let held = self.file.as_ref().and_then(|file| Some((file.as_raw_fd(), id(file.metadata().ok()?))));
        match held {
            Some((fd, held)) if std::fs::metadata(&self.path).map(id).ok() != Some(held) => {
                // Use this process's id rather than `self`: in the starter, low descriptor numbers are other files.
                PathBuf::from(format!("/proc/{}/fd/{fd}", std::process::id()))
            }
            _ => self.path.clone(),
        }
    }
}

/// A running starter, and the messages to and from it.
#[derive(Debug)]
pub struct Link {
    starter: Starter,
    out: Vec<u8>,
    sent: usize,
    frames: FrameBuffer,
    buffer: Box<[u8]>,
    /// The number of the last report received.
    seq: u64,
    /// After Bye the starter exits as soon as all its reports are acknowledged.
    is_leaving: bool,
}

#[derive(Debug)]
pub enum Closed {
    /// The starter has exited, or is exiting.
    Ended,
    /// The starter sent a message that cannot be decoded.
    Foreign(DecodeError),
}

impl Link {
    /// Spawns a starter. Returns the connection and the socket that carries its ranks' output.
    pub fn start(
        program: &Program,
        progress: BorrowedFd<'_>,
        job: JobUuid,
    ) -> Result<(Self, UnixStream), SpawnError> {
        let starter = Starter::spawn(&program.path(), progress, job)?;
        let output = starter.output.try_clone().map_err(SpawnError::Sockets)?;
        starter.control.set_nonblocking(true).map_err(SpawnError::Sockets)?;
        let buffer = vec![0; READ_BYTES].into_boxed_slice();
        Ok((
            Self {
                starter,
                out: Vec::new(),
                sent: 0,
                frames: FrameBuffer::default(),
                buffer,
                seq: 0,
                is_leaving: false,
            },
            output,
        ))
    }

    /// Queues the first message, which describes the job.
    pub fn greet(&mut self, hello: Hello) {
        self.send(&ToStarter::Hello(Box::new(hello)));
    }

    /// Asks the starter to exit when it has delivered everything.
    pub fn say_bye(&mut self) {
        self.is_leaving = true;
        self.send(&ToStarter::Bye);
        self.acknowledge();
    }

    fn acknowledge(&mut self) {
        self.send(&ToStarter::Ack { seq: self.seq });
        self.flush();
    }

    /// Queues a message.
    pub fn send(&mut self, message: &ToStarter) {
        message.encode(&mut self.out);
    }

    /// Sends queued messages, as far as the socket takes them.
    pub fn flush(&mut self) {
        while self.sent < self.out.len() {
            match self.starter.control.write(&self.out[self.sent..]) {
                Ok(n) => self.sent += n,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return,
                Err(_) => break, // It is gone; reading tells.
            }
        }
        self.out.clear();
        self.sent = 0;
    }

    #[must_use]
    pub fn unsent_bytes(&self) -> usize {
        self.out.len() - self.sent
    }

    #[must_use]
    pub fn has_unsent(&self) -> bool {
        !self.out.is_empty()
    }

    /// Receives all pending messages.
    ///
    /// # Errors
    /// If the connection is closed. Earlier messages are still in `messages`.
    pub fn receive(&mut self, messages: &mut Vec<FromStarter>) -> Result<(), Closed> {
        loop {
            let n = match self.starter.control.read(&mut self.buffer) {
                Ok(0) => return Err(Closed::Ended),
                Ok(n) => n,
                Err(e) if e.kind() == ErrorKind::Interrupted => continue,
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(_) => return Err(Closed::Ended),
            };
            self.frames.push(&self.buffer[..n]);
            while let Some((kind, body)) = self.frames.next_frame().map_err(Closed::Foreign)? {
                messages.push(match FromStarter::decode(kind, body).map_err(Closed::Foreign)? {
                    FromStarter::Numbered { seq, report } => {
                        self.seq = seq;
                        if self.is_leaving || seq % ACK_BATCH == 0 {
                            self.acknowledge();
                        }
                        *report
                    }
                    other => other,
                });
            }
            if n < self.buffer.len() {
                return Ok(());
            }
        }
    }

    /// Kills and reaps the starter. Returns how it had ended, if that is still known.
    pub fn bury(self) -> Option<End> {
        let ended = self.starter.peek();
        let _ = self.starter.kill();
        let _ = self.starter.wait();
        ended
    }

    /// Kills the starter, and with it its ranks.
    pub fn kill(&self) {
        let _ = self.starter.kill(); // Gone already: its socket tells.
    }

    /// Sends SIGCONT, in case the starter is suspended.
    pub fn wake(&self) {
        let _ = signal_process(self.starter.pid, Signal::SIGCONT as u8); // Gone already: its socket tells.
    }

    /// Waits for the starter to exit after `Bye`.
    pub fn wait(self) {
        let _ = self.starter.wait();
    }

    #[must_use]
    pub fn pid(&self) -> i32 {
        self.starter.pid.as_raw()
    }
}

impl AsFd for Link {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.starter.control.as_fd()
    }
}
