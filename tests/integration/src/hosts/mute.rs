//! A TCP proxy that loses the answer to a large request. A rule in the net cannot: it would stop the handshake too.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Passes connections on to `target`. The first one on which the client sends more than `bytes` gets no more
/// answers, and "muted" is printed.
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

/// Copies each piece that `passes`, until the end of the stream.
fn copy(mut from: TcpStream, mut to: TcpStream, passes: impl Fn(usize) -> bool) {
    let mut buffer = [0; 1 << 14];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        if passes(count) && to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    to.shutdown(Shutdown::Write).ok();
}
