//! The C library for kernels. `include/dcspool.h` documents each function; this crate only translates between
//! C and [`dc_spool::kernel::Kernel`].
//!
//! [`ffi`] turns C's pointers into slices and catches panics. What is done with them is in [`calls`], in safe code.
//! [`next`] gives the process another subtask.

mod calls;
mod failure;
mod ffi;
mod next;
