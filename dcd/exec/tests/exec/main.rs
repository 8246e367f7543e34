//! dc-exec as a process, in namespaces of its own.

mod faults;
mod harness;
mod jobs;
mod refused;
mod start;
