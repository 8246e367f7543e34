//! The layer below the frames: TLS, or nothing on a host's own socket. The caller owns the sockets.

use super::LinkError;
use super::outbox::SessionSendQueue;
use crate::fingerprint::KeyFingerprint;
use crate::frames::FrameReader;
use crate::tls::{ALPN, AuthenticatedKey, SharedKeyVerdict};
use rustls::{Connection, Error, ProtocolVersion};
use std::io::{self, Read, Write};

/// The most bytes read from a socket at once.
pub(super) const SOCKET_READ_BYTES: usize = 32 << 10;
/// The most bytes given to TLS at once; it buffers at most twice this.
const ENCRYPT_CHUNK_BYTES: usize = 64 << 10;

pub(super) enum SessionTransport {
    Plain,
    Tls { connection: Box<Connection>, verdict: SharedKeyVerdict, own: KeyFingerprint },
}

impl SessionTransport {
    /// Whether the TLS handshake is still running.
    pub(super) fn is_handshaking(&self) -> bool {
        matches!(self, Self::Tls { connection, .. } if connection.is_handshaking())
    }

    /// Whether TLS has bytes of its own to write: handshake messages, an alert, or data that is already encrypted.
    pub(super) fn want_write(&self) -> bool {
        matches!(self, Self::Tls { connection, .. } if connection.wants_write())
    }

    /// Processes bytes from the socket; decrypted frames go to `inbox`.
    pub(super) fn feed(&mut self, mut bytes: &[u8], inbox: &mut FrameReader) -> Result<(), LinkError> {
        let Self::Tls { connection, verdict, own } = self else {
            inbox.push(bytes);
            return Ok(());
        };
        while !bytes.is_empty() {
            let taken = connection.read_tls(&mut bytes).map_err(|error| LinkError::Tls(error.to_string()))?;
            let state = connection
                .process_new_packets()
                .map_err(|error| link_error_from_tls(error, verdict, *own))?;
            let mut left = state.plaintext_bytes_to_read();
            while left > 0 {
                let room = inbox.spare_capacity(left);
                let n = connection.reader().read(room).unwrap_or(0);
                inbox.commit_read(left, n);
                left = if n == 0 { 0 } else { left - n };
            }
            if taken == 0 {
                // The other side has closed the TLS stream: bytes after that are ignored.
                return Ok(());
            }
        }
        Ok(())
    }

    /// The other side's identity, once the handshake has ended. All conditions are checked again here, in
    /// this one place.
    pub(super) fn authenticated_key(&self) -> Result<Option<AuthenticatedKey>, LinkError> {
        let Self::Tls { connection, verdict, .. } = self else { return Ok(None) };
        if connection.is_handshaking() {
            return Ok(None);
        }
        let wrong = |what: &str| LinkError::Tls(what.to_owned());
        if connection.protocol_version() != Some(ProtocolVersion::TLSv1_3) {
            return Err(wrong("not TLS 1.3"));
        }
        if connection.alpn_protocol() != Some(ALPN) {
            return Err(wrong("it names another protocol, or none"));
        }
        let key = connection.peer_certificates().and_then(<[_]>::first).ok_or(LinkError::NoKey)?;
        let proved = verdict.get().ok_or(LinkError::NoKey)?.clone()?;
        let checked = match &proved {
            AuthenticatedKey::Peer(peer) => peer.fingerprint,
            AuthenticatedKey::Joiner(key) => *key,
        };
        if KeyFingerprint::from_spki(key) != checked {
            return Err(wrong("its key changed"));
        }
        Ok(Some(proved))
    }

    /// Exports keying material from TLS: a secret that only the two ends of this connection can derive.
    pub(super) fn export_keying_material(&self) -> Option<[u8; 32]> {
        let Self::Tls { connection, .. } = self else { return None };
        connection.export_keying_material([0; 32], crate::join::EXPORTER_LABEL, None).ok()
    }

    /// Writes pending bytes, as many as the socket accepts, and returns their number. `frames`: whether
    /// frames may be sent.
    pub(super) fn flush(
        &mut self,
        io: &mut dyn Write,
        outbox: &mut SessionSendQueue,
        frames: bool,
    ) -> Result<usize, io::Error> {
        let mut sent = 0;
        loop {
            let n = match self {
                Self::Plain if !frames || outbox.is_empty() => return Ok(sent),
                Self::Plain => {
                    retry_on_interrupt(|| io.write(outbox.front()))?.inspect(|n| outbox.consume(*n))
                }
                Self::Tls { connection, .. } => {
                    if !connection.wants_write() {
                        if !frames || outbox.is_empty() || connection.is_handshaking() {
                            return Ok(sent);
                        }
                        let front = outbox.front();
                        let piece = &front[..front.len().min(ENCRYPT_CHUNK_BYTES)];
                        let sealed = connection.writer().write(piece)?;
                        outbox.consume(sealed);
                        if sealed == 0 {
                            return Ok(sent);
                        }
                    }
                    retry_on_interrupt(|| connection.write_tls(io))?
                }
            };
            match n {
                None => return Ok(sent),
                Some(0) => return Err(io::ErrorKind::WriteZero.into()),
                Some(n) => sent += n,
            }
        }
    }

    /// Tells the other side that nothing more is sent.
    pub(super) fn close(&mut self) {
        if let Self::Tls { connection, .. } = self {
            connection.send_close_notify();
        }
    }
}

/// Retries a call when interrupted; `None` when the socket is not ready.
pub(super) fn retry_on_interrupt(mut call: impl FnMut() -> io::Result<usize>) -> io::Result<Option<usize>> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            other => return other.map(Some),
        }
    }
}

fn link_error_from_tls(error: Error, verdict: &SharedKeyVerdict, own: KeyFingerprint) -> LinkError {
    if let (Error::InvalidCertificate(_), Some(Err(refused))) = (&error, verdict.get()) {
        return refused.clone().into();
    }
    match error {
        Error::NoCertificatesPresented => LinkError::NoKey,
        Error::AlertReceived(alert) => LinkError::Alert { alert: format!("{alert:?}"), own },
        other => LinkError::Tls(other.to_string()),
    }
}
