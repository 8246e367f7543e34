//! Wrappers for MPI functions, each exported under its `MPI_` name and under the `PMPI_` name that Fortran bindings
//! call.
//!
//! Unsafe because they call the MPI's own functions, found by `dlsym`. Every argument of these is an integer or a
//! pointer in every MPI, and is passed on as a machine word. So one library serves all MPIs, and is built without any.
#![allow(unsafe_code)]

use crate::large_counts::{COUNT_ERROR, narrow};
use nix::libc::{RTLD_LAZY, RTLD_NEXT, RTLD_NOLOAD, c_void, dlopen, dlsym};
use std::ffi::CString;
use std::sync::OnceLock;

/// The address of the real MPI function that this library overrides.
pub fn hidden(name: &str) -> usize {
    find_hidden(name).unwrap_or_else(|| {
        eprintln!("dc: no loaded library has {name}; run without --mpi-time and --split learned");
        std::process::exit(dc_model::exit::DC_ERROR.into())
    })
}

fn find_hidden(name: &str) -> Option<usize> {
    let symbol = CString::new(name).unwrap_or_default();
    // SAFETY: a C string, and a handle that is `RTLD_NEXT` or comes from `dlopen`.
    let find =
        |handle: *mut c_void| Some(unsafe { dlsym(handle, symbol.as_ptr()) } as usize).filter(|at| *at != 0);
    // An MPI that was loaded by dlopen, as Python does, is not among the next libraries.
    let loaded_later = || {
        let maps = std::fs::read("/proc/self/maps").ok()?;
        let maps = String::from_utf8_lossy(&maps);
        let paths = maps.lines().filter_map(|line| line.get(line.find('/')?..));
        paths.filter(|path| path.contains("/libmpi")).find_map(|path| {
            let path = CString::new(path).ok()?;
            // SAFETY: a C string; no library is loaded that was not before.
            Some(unsafe { dlopen(path.as_ptr(), RTLD_LAZY | RTLD_NOLOAD) })
                .filter(|it| !it.is_null())
                .and_then(find)
        })
    };
    find(RTLD_NEXT).or_else(loaded_later)
}

/// Wraps functions. A test or probe has its argument that says whether it found something after the others.
macro_rules! replace {
    ($($around:ident $arguments:tt $found:tt: $($name:ident)+;)+) => {
        $($(
            replace!(@one "MPI_", $name, $around, $arguments $found);
            replace!(@one "PMPI_", $name, $around, $arguments $found);
        )+)+
    };
    (@one $prefix:literal, $name:ident, $around:ident, ($($argument:ident)*) [$($found:ident)?]) => {
        const _: () = {
            #[unsafe(export_name = concat!($prefix, stringify!($name)))]
            unsafe extern "C" fn call($($argument: usize),*) -> i32 {
                static HIDDEN: OnceLock<usize> = OnceLock::new();
                type Call = unsafe extern "C" fn($($argument: usize),*) -> i32;
                let address = *HIDDEN.get_or_init(|| hidden(concat!($prefix, stringify!($name))));
                crate::$around(|| {
                    // SAFETY: the function of the same name, which gets the caller's own arguments.
                    let status = unsafe { std::mem::transmute::<usize, Call>(address)($($argument),*) };
                    // SAFETY: a call that has succeeded has written an int there.
                    (status, false $(|| status == 0 && unsafe { *($found as *const i32) } == 0)?)
                })
            }
        };
    };
}

replace! {
    init (a b) []: Init;
    init (a b c d) []: Init_thread;
    finalize () []: Finalize;
    waits (a) []: Barrier File_close File_sync Win_complete Win_wait Win_free Win_unlock_all Win_flush_all;
    waits (a b) []: Wait Comm_dup Win_fence Win_unlock Win_flush Win_lock_all;
    waits (a b c) []: Waitall Comm_create Win_start;
    waits (a b c d) []: Waitany Probe Comm_split Win_lock;
    waits (a b c d e) []: Bcast Waitsome Mprobe Mrecv Comm_split_type File_open File_read_all
        File_write_all;
    waits (a b c d e f) []: Send Ssend Rsend Allreduce Scan Exscan Reduce_scatter Reduce_scatter_block Cart_create
        Intercomm_create Win_create Win_allocate Win_allocate_shared File_set_view File_read_at_all File_write_at_all;
    waits (a b c d e f g) []: Recv Reduce Allgather Alltoall Neighbor_allgather Neighbor_alltoall;
    waits (a b c d e f g h) []: Gather Scatter Allgatherv Neighbor_allgatherv;
    waits (a b c d e f g h i) []: Gatherv Scatterv Alltoallv Alltoallw Sendrecv_replace Neighbor_alltoallv
        Neighbor_alltoallw;
    waits (a b c d e f g h i j k l) []: Sendrecv;
    polls (a b) [b]: Win_test;
    polls (a b c) [b]: Test Request_get_status;
    polls (a b c d) [c]: Testall;
    polls (a b c d e) [c]: Testsome;
    polls (a b c d e) [d]: Testany Iprobe;
    polls (a b c d e f) [d]: Improbe;
}

/// Wraps the `_c` form of functions. After their arguments stand the positions of counts, and of arrays of counts.
macro_rules! replace_large {
    ($($arguments:tt $counts:tt $arrays:tt: $($name:ident)+;)+) => {
        $($(
            replace_large!(@one "MPI_", $name, $arguments $counts $arrays);
            replace_large!(@one "PMPI_", $name, $arguments $counts $arrays);
        )+)+
    };
    (@one $prefix:literal, $name:ident, ($($argument:ident)*) $counts:tt $arrays:tt) => {
        const _: () = {
            #[unsafe(export_name = concat!($prefix, stringify!($name), "_c"))]
            unsafe extern "C" fn call($($argument: usize),*) -> i32 {
                static HIDDEN: OnceLock<(usize, bool)> = OnceLock::new();
                type Call = unsafe extern "C" fn($($argument: usize),*) -> i32;
                let (address, is_large) = *HIDDEN.get_or_init(|| {
                    let large = find_hidden(concat!($prefix, stringify!($name), "_c"));
                    (large.unwrap_or_else(|| hidden(concat!($prefix, stringify!($name)))), large.is_some())
                });
                let mut arguments = [$($argument),*];
                let arrays =
                    if is_large { Some(Vec::new()) } else { narrow(stringify!($name), &mut arguments, &$counts, &$arrays) };
                let (Some(_kept), [$($argument),*]) = (arrays, arguments) else { return COUNT_ERROR };
                // SAFETY: the function of the same name with the caller's own arguments, or its older form with these
                // arguments narrowed.
                crate::waits(|| (unsafe { std::mem::transmute::<usize, Call>(address)($($argument),*) }, false))
            }
        };
    };
}

replace_large! {
    (a b c d e) [1] []: Bcast Mrecv;
    (a b c d e) [2] []: File_read_all File_write_all;
    (a b c d e f) [1] []: Send Ssend Rsend Win_allocate Win_allocate_shared;
    (a b c d e f) [2] []: Allreduce Scan Exscan Reduce_scatter_block Win_create;
    (a b c d e f) [3] []: File_read_at_all File_write_at_all;
    (a b c d e f) [] [2]: Reduce_scatter;
    (a b c d e f g) [1] []: Recv;
    (a b c d e f g) [2] []: Reduce;
    (a b c d e f g) [1, 4] []: Allgather Alltoall Neighbor_allgather Neighbor_alltoall;
    (a b c d e f g h) [1, 4] []: Gather Scatter;
    (a b c d e f g h) [1] [4, 5]: Allgatherv;
    (a b c d e f g h i) [1] [4, 5]: Gatherv;
    (a b c d e f g h i) [5] [1, 2]: Scatterv;
    (a b c d e f g h i) [] [1, 2, 5, 6]: Alltoallv Alltoallw;
    (a b c d e f g h i) [1] []: Sendrecv_replace;
    (a b c d e f g h i j k l) [1, 6] []: Sendrecv;
}
