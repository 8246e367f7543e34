//! Turns the arguments of MPI 4's `_c` calls into those of the older calls. A program such as mpi4py uses a `_c` call
//! whenever the symbol exists, and this library defines it also beside an MPI that lacks it.
//!
//! Unsafe because it reads the caller's arrays, whose length only the communicator tells.
#![allow(unsafe_code)]

use crate::calls::hidden;

/// `MPI_ERR_COUNT`, in MPICH and in Open MPI.
pub const COUNT_ERROR: i32 = 2;

/// Calls an MPI function that tells a number about a communicator.
fn ask(function: &str, communicator: usize) -> usize {
    type Query = unsafe extern "C" fn(usize, *mut i32) -> i32;
    let mut answer = 0;
    // SAFETY: all callers name a function of this type, and pass on the program's communicator.
    unsafe { std::mem::transmute::<usize, Query>(hidden(function))(communicator, &raw mut answer) };
    answer as usize
}

/// Checks the arguments at `counts`, and replaces those at `arrays` by arrays of `int`, which it returns. `None` if a
/// number is too large. The last argument of a call with arrays is its communicator.
pub fn narrow(
    name: &str,
    arguments: &mut [usize],
    counts: &[usize],
    arrays: &[usize],
) -> Option<Vec<Vec<i32>>> {
    counts.iter().try_for_each(|at| i32::try_from(arguments[*at] as isize).ok().map(drop))?;
    let communicator = *arguments.last()?;
    let narrow_array = |at: &usize| {
        if arguments[*at] == 0 {
            return Some(Vec::new());
        }
        let is_remote = name != "Reduce_scatter" && ask("PMPI_Comm_test_inter", communicator) != 0;
        let len = ask(if is_remote { "PMPI_Comm_remote_size" } else { "PMPI_Comm_size" }, communicator);
        // SAFETY: MPI requires an MPI_Count or MPI_Aint for each of these processes.
        let wide = unsafe { std::slice::from_raw_parts(arguments[*at] as *const i64, len) };
        let narrow: Vec<i32> = wide.iter().map(|it| i32::try_from(*it).ok()).collect::<Option<_>>()?;
        arguments[*at] = narrow.as_ptr() as usize;
        Some(narrow)
    };
    arrays.iter().map(narrow_array).collect()
}
