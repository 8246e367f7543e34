//! Connections between real sockets.

mod attacks;
mod harness;
mod session;
