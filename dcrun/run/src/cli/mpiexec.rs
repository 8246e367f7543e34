//! What dcrun has to know of a command line of dcmpiexec.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

/// What dcmpiexec's command line says, and dcrun's cannot.
#[derive(Default, Debug)]
pub struct MpiexecArgs {
    /// Whether the command is dcmpiexec.
    pub(crate) is_used: bool,
    /// The variables of each program's own, as `NAME=value`.
    pub(crate) program_variables: Vec<Vec<Vec<u8>>>,
    /// The grace period from the launcher's settings; `DC_GRACE` overrides it.
    pub(crate) grace: Option<Duration>,
}

pub(crate) fn is_invoked_as_mpiexec(args: &[OsString]) -> bool {
    args.first().and_then(|name| Path::new(name).file_name()).is_some_and(|name| name == "dcmpiexec")
}
