//! The HTTP server's listening socket and connections, with their limits.

use axum::Router;
use dc_cli::CliError;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use nix::sys::stat::{Mode, umask};
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

/// The maximum number of open connections. Further ones wait in the listen backlog.
const CONNECTIONS_MAX: usize = 512;
const BLOCKING_THREADS_MAX: usize = 32;
const HEADER_BYTES_MAX: usize = 32 << 10;
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an HTTP connection accepts new requests. The client then has as long again to read the last response.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(120);
/// How long the server outlives dcrun, so that an open page can fetch the job's final state.
const LINGER_AFTER_DCRUN: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub enum WebListenAddress {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl Default for WebListenAddress {
    fn default() -> Self {
        Self::Tcp((std::net::Ipv4Addr::LOCALHOST, 0).into())
    }
}

impl std::str::FromStr for WebListenAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.contains('/') {
            return std::path::absolute(text).map(Self::Unix).map_err(|_| "the working directory is unknown");
        }
        let address = text.replace("localhost:", "127.0.0.1:").parse();
        address.map(Self::Tcp).map_err(|_| "wanted IP:PORT, or the path of a socket with a / in it")
    }
}

enum WebListenSocket {
    Tcp(std::net::TcpListener),
    Unix(UnixListener),
}

pub struct WebListener {
    socket: WebListenSocket,
    /// The bound address, with the port that the system chose.
    pub address: WebListenAddress,
}

impl WebListener {
    /// Binds the listening socket. Only its owner can use a Unix socket, unless `is_for_group` is set.
    pub fn bind(address: &WebListenAddress, is_for_group: bool) -> Result<Self, CliError> {
        let bound = match address {
            WebListenAddress::Tcp(at) => std::net::TcpListener::bind(at).and_then(|socket| {
                socket.set_nonblocking(true)?;
                Ok(Self {
                    address: WebListenAddress::Tcp(socket.local_addr()?),
                    socket: WebListenSocket::Tcp(socket),
                })
            }),
            WebListenAddress::Unix(path) => bind_unix(path, is_for_group)
                .map(|socket| Self { socket: WebListenSocket::Unix(socket), address: address.clone() }),
        };
        let shown = match address {
            WebListenAddress::Tcp(at) => at.to_string(),
            WebListenAddress::Unix(path) => path.display().to_string(),
        };
        bound.map_err(|error| {
            CliError::message(format!("cannot listen at {shown}: {error}; give another --listen"))
        })
    }
}

fn bind_unix(path: &Path, is_for_group: bool) -> io::Result<UnixListener> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket());
    if is_socket
        && UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    {
        fs::remove_file(path)?;
    }
    let before = umask(Mode::from_bits_truncate(if is_for_group { 0o117 } else { 0o177 }));
    let socket = UnixListener::bind(path);
    umask(before);
    socket.and_then(|socket| socket.set_nonblocking(true).map(|()| socket))
}

/// Serves HTTP requests until SIGINT or SIGTERM or, with `ends_with_input`, until standard input is closed.
pub fn serve(
    listener: WebListener,
    router: Router,
    ends_with_input: bool,
    announce: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .build()?;
    let end = Arc::new(Notify::new());
    let served = runtime.block_on(async {
        for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
            let (mut signal, end) = (signal(kind)?, Arc::clone(&end));
            tokio::spawn(async move { signal.recv().await.map(|()| end.notify_one()) });
        }
        if ends_with_input {
            let end = Arc::clone(&end);
            std::thread::Builder::new().spawn(move || {
                let _ = io::copy(&mut io::stdin(), &mut io::sink());
                std::thread::sleep(LINGER_AFTER_DCRUN);
                end.notify_one();
            })?;
        }
        match listener.socket {
            WebListenSocket::Tcp(socket) => {
                // Accepted connections inherit TCP_NODELAY.
                nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::TcpNoDelay, &true)?;
                tokio::spawn(accept_connections(tokio::net::TcpListener::from_std(socket)?, router))
            }
            WebListenSocket::Unix(socket) => {
                tokio::spawn(accept_connections(tokio::net::UnixListener::from_std(socket)?, router))
            }
        };
        announce()?;
        end.notified().await;
        Ok(())
    });
    runtime.shutdown_background();
    if let WebListenAddress::Unix(path) = &listener.address {
        let _ = fs::remove_file(path);
    }
    served
}

async fn accept_connections(mut listener: impl axum::serve::Listener, router: Router) {
    let connection_permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(HEADER_BYTES_MAX);
    while let Ok(permit) = Arc::clone(&connection_permits).acquire_owned().await {
        let (stream, _) = listener.accept().await;
        let connection =
            http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router.clone()));
        tokio::spawn(async move {
            let mut connection = std::pin::pin!(connection);
            if timeout(CONNECTION_TIME_MAX, connection.as_mut()).await.is_err() {
                connection.as_mut().graceful_shutdown();
                let _ = timeout(CONNECTION_TIME_MAX, connection).await;
            }
            drop(permit);
        });
    }
}
