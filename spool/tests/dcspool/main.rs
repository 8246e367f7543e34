//! The command dcspool.

mod inspect;
mod shell_kernel;
