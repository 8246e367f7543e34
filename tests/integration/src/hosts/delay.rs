//! A delay line for packets, because many kernels lack netem.
//!
//! `unsafe`: a TUN device is created by an ioctl, for which nix has no safe call.

#![allow(unsafe_code)]

use nix::libc;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

/// A `struct ifreq`: the device's name, then its flags.
type InterfaceRequest = [u8; 40];

nix::ioctl_write_ptr_bad!(set_interface, libc::TUNSETIFF, InterfaceRequest);

/// Creates a TUN device, and returns each packet routed into it to the kernel after the delay.
pub fn serve(name: &str, delay_ms: &str) {
    let delay = Duration::from_millis(delay_ms.parse().unwrap());
    let mut device = File::options().read(true).write(true).open("/dev/net/tun").unwrap();
    let mut request: InterfaceRequest = [0; 40];
    request[..name.len()].copy_from_slice(name.as_bytes());
    let flags = (libc::IFF_TUN | libc::IFF_NO_PI) as i16;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the descriptor is open, and the kernel accesses only the 40 bytes of the request.
    unsafe { set_interface(device.as_raw_fd(), &raw mut request) }.unwrap();
    println!("ready");

    let (line, delayed) = std::sync::mpsc::channel::<(Instant, Vec<u8>)>();
    let mut back = device.try_clone().unwrap();
    std::thread::spawn(move || {
        for (due, packet) in delayed {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            back.write_all(&packet).ok();
        }
    });
    let mut buffer = vec![0; 1 << 16];
    while let Ok(bytes) = device.read(&mut buffer) {
        line.send((Instant::now() + delay, buffer[..bytes].to_vec())).unwrap();
    }
}
