//! The node's side of `--x11`. The starter makes the display before it launches tasks, so their connections wait until
//! srun's session arrives. The session's helper accepts them, checks the cookie and forwards them.

use dc_net::LinkConn;
use dc_node_client::blocking::BlockingConnError;
use dc_node_client::duplex::DuplexByteStream;
use dc_node_client::tunnel::SocketTunnel;
use dc_node_client::x11::{
    COOKIE_BYTES, FAMILY_ANY, FAMILY_LOCAL, SETUP_HEADER_BYTES, authority_entry, find_cookie, setup_message,
    setup_refusal,
};
use dc_sys::files::shared;
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The TCP port of display 0.
const FIRST_PORT: u16 = 6000;
/// The displays that are tried. Lower ones are left to X servers and sshd, whose displays a user's own authority file
/// may name.
const DISPLAYS: std::ops::Range<u16> = 100..2100;
/// How many connections may wait for their cookie. Any user of the node can make them, so the oldest is dropped.
const UNAUTHORIZED_MAX: usize = 128;

/// A display on the loopback address, and the authority file with its cookie, which is removed when this is dropped.
#[derive(Debug)]
pub(super) struct ForwardedDisplay {
    listener: TcpListener,
    number: u16,
    authority: PathBuf,
}

impl ForwardedDisplay {
    pub fn create() -> io::Result<Self> {
        let listen = |number| Ok((TcpListener::bind((Ipv4Addr::LOCALHOST, FIRST_PORT + number))?, number));
        let (listener, number) = DISPLAYS
            .map(listen)
            .find(|it: &io::Result<_>| {
                !it.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
            })
            .unwrap_or_else(|| Err(io::Error::other("all displays are in use")))?;
        listener.set_nonblocking(true)?;
        let mut cookie = [0; COOKIE_BYTES];
        File::open("/dev/urandom")?.read_exact(&mut cookie)?;
        // Containers see /tmp, but not the job's directory.
        let (authority, mut file) =
            shared::create_unforeseen("/tmp/.dc-xauthority".as_ref(), shared::new_private_file)?;
        let display = Self { listener, number, authority };
        let host = nix::unistd::gethostname()?;
        // The second entry is for a container with a host name of its own.
        for (family, address) in [(FAMILY_LOCAL, host.as_bytes()), (FAMILY_ANY, &[])] {
            file.write_all(&authority_entry(family, address, number, &cookie))?;
        }
        Ok(display)
    }

    /// The value of DISPLAY. With `localhost` a client would first try `::1`, where another user may listen.
    pub fn name(&self) -> String {
        format!("{}:{}.0", Ipv4Addr::LOCALHOST, self.number)
    }

    pub fn authority(&self) -> &Path {
        &self.authority
    }

    pub fn listener(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

impl Drop for ForwardedDisplay {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.authority);
    }
}

/// A display as the helper of an exec session inherits it: the listener is its standard output.
pub(super) struct InheritedDisplay {
    listener: TcpListener,
    cookie: Vec<u8>,
}

/// A connection to the display, and what it has sent of its first message.
struct UnauthorizedClient {
    socket: TcpStream,
    setup: Vec<u8>,
}

impl InheritedDisplay {
    pub fn find() -> Option<Self> {
        let listener = TcpListener::from(io::stdout().as_fd().try_clone_to_owned().ok()?);
        let number = listener.local_addr().ok()?.port().checked_sub(FIRST_PORT)?;
        let authority = fs::read(std::env::var_os("XAUTHORITY")?).ok()?;
        Some(Self { listener, cookie: find_cookie(&authority, FAMILY_ANY, &[], number)?.to_vec() })
    }

    /// Forwards the display's clients to srun, until the connection ends.
    pub fn forward(&self, conn: LinkConn) -> Result<(), BlockingConnError> {
        let _ = nix::sys::prctl::set_name(c"dc-x11");
        let mut tunnel = SocketTunnel::opening(DuplexByteStream::new(conn, false, false));
        let mut clients = VecDeque::<UnauthorizedClient>::new();
        loop {
            let fds: Vec<_> =
                clients.iter().map(|it| it.socket.as_fd()).chain([self.listener.as_fd()]).collect();
            tunnel.forward_once(&fds, |_| None)?;
            if let Ok((socket, _)) = self.listener.accept()
                && socket.set_nonblocking(true).and_then(|()| socket.set_nodelay(true)).is_ok()
            {
                clients.push_front(UnauthorizedClient { socket, setup: Vec::new() });
                clients.truncate(UNAUTHORIZED_MAX);
            }
            clients = clients.into_iter().filter_map(|client| self.authorize(client, &mut tunnel)).collect();
        }
    }

    /// Reads a client's first message, and forwards or refuses the client. Returns it if the message is incomplete.
    fn authorize(
        &self,
        mut client: UnauthorizedClient,
        tunnel: &mut SocketTunnel,
    ) -> Option<UnauthorizedClient> {
        let missing = setup_message(&Default::default(), &self.cookie).len() - client.setup.len();
        let may_send_more = match (&client.socket).take(missing as u64).read_to_end(&mut client.setup) {
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
            Ok(_) => false,
        };
        let Some(prefix) = client.setup.first_chunk().filter(|_| client.setup.len() >= SETUP_HEADER_BYTES)
        else {
            return if may_send_more { Some(client) } else { None };
        };
        let wanted = setup_message(prefix, &self.cookie);
        // The two lengths say whether the message has a cookie; bytes of padding may have any value.
        let lengths = prefix.len()..prefix.len() + 4;
        let cookie_at = wanted.len() - self.cookie.len();
        let has_cookie = client.setup[lengths.clone()] == wanted[lengths];
        if has_cookie && client.setup.len() < wanted.len() {
            return if may_send_more { Some(client) } else { None };
        }
        // The time of the comparison must not show how much of the cookie is right.
        let pairs = client.setup.iter().zip(&wanted).skip(cookie_at);
        if has_cookie && pairs.fold(0, |difference, (a, b)| difference | (a ^ b)) == 0 {
            tunnel.open(client.socket.into(), prefix);
        } else {
            let refusal =
                setup_refusal(prefix, "This display of srun --x11 needs the cookie in its XAUTHORITY\n");
            let _ = client.socket.write_all(&refusal);
        }
        None
    }
}
