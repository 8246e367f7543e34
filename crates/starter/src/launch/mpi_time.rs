//! Preloads the library that measures a rank's time outside MPI, from this node's own installation.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const MPI_TIME_LIBRARY: &str = "libdcmpitime.so";
const LD_PRELOAD_PREFIX: &[u8] = b"LD_PRELOAD=";

/// Puts the library that measures time outside MPI first in LD_PRELOAD.
///
/// # Errors
/// A message for the user, if the library cannot be preloaded.
pub fn add_to_ld_preload(vars: &mut Vec<CString>) -> Result<(), String> {
    let library = std::env::current_exe().ok().and_then(|program| find_mpi_time_library(&program));
    let library =
        library.ok_or(format!("time outside MPI is not measured: {MPI_TIME_LIBRARY} is not installed"))?;
    let library = library.as_os_str().as_bytes();
    if library.iter().any(|byte| b" :".contains(byte)) {
        return Err(
            "time outside MPI is not measured: dc's directory has a space or a colon in its name".to_owned()
        );
    }
    let at = vars.iter().position(|var| var.as_bytes().starts_with(LD_PRELOAD_PREFIX));
    let others = at.map(|at| [b":", &vars.swap_remove(at).as_bytes()[LD_PRELOAD_PREFIX.len()..]].concat());
    // Neither a variable nor a path holds a zero byte.
    vars.extend(CString::new([LD_PRELOAD_PREFIX, library, &others.unwrap_or_default()].concat()));
    Ok(())
}

/// Finds libdcmpitime.so relative to PREFIX/bin/dcrun, PREFIX/libexec/dc/dc-starter, or a program in a build directory.
pub fn find_mpi_time_library(program: &Path) -> Option<PathBuf> {
    let directory = program.parent()?;
    let installed = directory.parent().map(|prefix| prefix.join("libexec/dc"));
    [directory.to_owned()]
        .into_iter()
        .chain(installed)
        .map(|it| it.join(MPI_TIME_LIBRARY))
        .find(|path| path.is_file())
}
