//! dcrun's connection to its local starter: batched messages in both directions, and the starter's exit.

use dc_host::process::syscalls::{ProcessTermination, signal_process};
use dc_model::JobUuid;
use dc_model::codec::DecodeError;
use dc_model::wire::{FrameBuffer, FromStarter, StarterHello, ToStarter};
use dc_starter::spawn::{StarterProcess, StarterSpawnError};
use nix::sys::signal::Signal;
use std::fs::{File, Metadata};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

const READ_BUFFER_BYTES: usize = 64 << 10;
/// How many of the starter's reports are acknowledged at once, so that acknowledgements rarely wake the starter.
const ACK_BATCH_SIZE: u64 = 256;

/// The starter's executable, held open so that a new starter can be spawned after dc was upgraded or removed.
#[derive(Debug)]
pub(crate) struct StarterExecutable {
    path: PathBuf,
    file: Option<File>,
}

impl StarterExecutable {
    /// Opens the starter's executable. A file that cannot be read can still be executed, as long as it exists.
    #[must_use]
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { file: File::open(&path).ok(), path }
    }

    /// Returns the path from which to execute the starter: its original path or, if that is gone or names another file,
    /// the /proc path of the open file.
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
pub(crate) struct StarterConnection {
    starter: StarterProcess,
    send_buffer: Vec<u8>,
    sent_bytes: usize,
    frames: FrameBuffer,
    buffer: Box<[u8]>,
    /// The sequence number of the last report received from the starter.
    seq: u64,
    /// Whether `Bye` was sent. After that, the starter exits as soon as all its reports are acknowledged.
    has_sent_bye: bool,
}

#[derive(Debug)]
pub(crate) enum StarterDisconnect {
    /// The starter has exited, or is exiting.
    Ended,
    /// The starter sent a message that cannot be decoded.
    InvalidMessage(DecodeError),
}

impl StarterConnection {
    /// Spawns a starter. Returns the connection and the socket that carries its ranks' output.
    pub(crate) fn spawn(
        program: &StarterExecutable,
        progress: BorrowedFd<'_>,
        job: JobUuid,
    ) -> Result<(Self, UnixStream), StarterSpawnError> {
        let starter = StarterProcess::spawn(&program.path(), progress, job)?;
        let output = starter.output.try_clone().map_err(StarterSpawnError::Sockets)?;
        starter.control.set_nonblocking(true).map_err(StarterSpawnError::Sockets)?;
        let buffer = vec![0; READ_BUFFER_BYTES].into_boxed_slice();
        Ok((
            Self {
                starter,
                send_buffer: Vec::new(),
                sent_bytes: 0,
                frames: FrameBuffer::default(),
                buffer,
                seq: 0,
                has_sent_bye: false,
            },
            output,
        ))
    }

    /// Queues the first message to the starter, which describes the job.
    pub(crate) fn send_hello(&mut self, hello: StarterHello) {
        self.send(&ToStarter::Hello(Box::new(hello)));
    }

    /// Asks the starter to exit once it has delivered all its reports and output.
    pub(crate) fn send_bye(&mut self) {
        self.has_sent_bye = true;
        self.send(&ToStarter::Bye);
        self.acknowledge_reports();
    }

    fn acknowledge_reports(&mut self) {
        self.send(&ToStarter::Ack { seq: self.seq });
        self.flush();
    }

    /// Queues a message.
    pub(crate) fn send(&mut self, message: &ToStarter) {
        message.encode(&mut self.send_buffer);
    }

    /// Sends queued messages, as far as the socket takes them.
    pub(crate) fn flush(&mut self) {
        while self.sent_bytes < self.send_buffer.len() {
            match self.starter.control.write(&self.send_buffer[self.sent_bytes..]) {
                Ok(n) => self.sent_bytes += n,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return,
                Err(_) => break, // It is gone; reading tells.
            }
        }
        self.send_buffer.clear();
        self.sent_bytes = 0;
    }

    #[must_use]
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.send_buffer.len() - self.sent_bytes
    }

    #[must_use]
    pub(crate) fn has_unsent(&self) -> bool {
        !self.send_buffer.is_empty()
    }

    /// Receives all pending messages.
    ///
    /// # Errors
    /// If the connection is closed. Earlier messages are still in `messages`.
    pub(crate) fn receive(&mut self, messages: &mut Vec<FromStarter>) -> Result<(), StarterDisconnect> {
        loop {
            let n = match self.starter.control.read(&mut self.buffer) {
                Ok(0) => return Err(StarterDisconnect::Ended),
                Ok(n) => n,
                Err(e) if e.kind() == ErrorKind::Interrupted => continue,
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(_) => return Err(StarterDisconnect::Ended),
            };
            self.frames.push(&self.buffer[..n]);
            while let Some((kind, body)) =
                self.frames.next_frame().map_err(StarterDisconnect::InvalidMessage)?
            {
                messages.push(
                    match FromStarter::decode(kind, body).map_err(StarterDisconnect::InvalidMessage)? {
                        FromStarter::Numbered { seq, report } => {
                            self.seq = seq;
                            if self.has_sent_bye || seq % ACK_BATCH_SIZE == 0 {
                                self.acknowledge_reports();
                            }
                            *report
                        }
                        other => other,
                    },
                );
            }
            if n < self.buffer.len() {
                return Ok(());
            }
        }
    }

    /// Kills and reaps the starter. Returns how it had ended, if that is still known.
    pub(crate) fn kill_and_reap(self) -> Option<ProcessTermination> {
        let ended = self.starter.peek_exit();
        let _ = self.starter.kill();
        let _ = self.starter.wait();
        ended
    }

    /// Kills the starter, and with it its ranks.
    pub(crate) fn kill(&self) {
        let _ = self.starter.kill(); // Gone already: its socket tells.
    }

    /// Sends the starter SIGCONT, in case it is suspended.
    pub(crate) fn send_sigcont(&self) {
        let _ = signal_process(self.starter.pid, Signal::SIGCONT as u8); // Gone already: its socket tells.
    }

    /// Waits for the starter to exit after `Bye`.
    pub(crate) fn wait(self) {
        let _ = self.starter.wait();
    }

    #[must_use]
    pub(crate) fn pid(&self) -> i32 {
        self.starter.pid.as_raw()
    }
}

impl AsFd for StarterConnection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.starter.control.as_fd()
    }
}
