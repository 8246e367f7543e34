//! The C library for kernels. `include/dcspool.h` documents each function; most only translate between
//! C and [`dc_spool::kernel::Kernel`].
//!
//! [`ffi`] turns C pointers into slices and catches panics. [`calls`] does the work, in safe code. [`next`] fetches the
//! process's next subtask. [`arrays`] has the calls of `include/dcarrays.h`.

mod arrays;
mod calls;
mod error;
mod ffi;
mod flush;
mod next;
