//! A TCP proxy that drops the reply to a large request. A routing rule cannot do that: it would block the handshake
//! too.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Forwards connections to `target`. The first connection whose client sends more than `bytes` gets no more replies,
/// and "muted" is printed.
pub fn serve(port: &str, target: &str, bytes: &str) {
    let limit: usize = bytes.parse().unwrap();
    let listener = TcpListener::bind(("0.0.0.0", port.parse::<u16>().unwrap())).unwrap();
    println!("listening");
    let is_used = Arc::new(AtomicBool::new(false));
    for client in listener.incoming().flatten() {
        let Ok(server) = TcpStream::connect(target) else { continue };
        let (is_used, is_muted) = (is_used.clone(), Arc::new(AtomicBool::new(false)));
        let (requests, sent) =
            ((client.try_clone().unwrap(), server.try_clone().unwrap()), AtomicUsize::new(0));
        let mutes = is_muted.clone();
        std::thread::spawn(move || {
            copy(requests.0, requests.1, |count| {
                let is_large = sent.fetch_add(count, Ordering::SeqCst) + count > limit;
                if is_large && !is_used.swap(true, Ordering::SeqCst) {
                    mutes.store(true, Ordering::SeqCst);
                    println!("muted");
                }
                true
            });
        });
        std::thread::spawn(move || copy(server, client, |_| !is_muted.load(Ordering::SeqCst)));
    }
}

/// Copies the chunks that `passes` accepts, until end of file.
fn copy(mut from: TcpStream, mut to: TcpStream, passes: impl Fn(usize) -> bool) {
    let mut buffer = [0; 1 << 14];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        if passes(count) && to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    to.shutdown(Shutdown::Write).ok();
}
