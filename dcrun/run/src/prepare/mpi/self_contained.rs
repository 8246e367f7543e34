//! Recognises a program that cannot be a client of PMIx, nor start one. Its srun step needs no PMIx server, which takes
//! most of a short step's time, and reads settings in the user's home.

use super::elf::read_link_info;
use std::ffi::OsString;
use std::path::Path;

/// A larger program may bring a runtime that makes system calls without the C library, as Go's does.
const PROGRAM_BYTES_MAX: u64 = 256 << 10;
const C_LIBRARY: &str = "libc.so.6";
const MATH_LIBRARY: &str = "libm.so.6";
const LOADER_PREFIX: &str = "ld-linux";
/// Each function of the C library that starts a program, loads code or opens a socket has one of these in its name.
const WAYS_OUT: [&str; 12] = [
    "exec", "spawn", "system", "popen", "wordexp", "fork", "clone", "dlopen", "dlmopen", "sym", "socket",
    "syscall",
];
const LOADER_VARS: [&str; 2] = ["LD_PRELOAD", "LD_AUDIT"];

/// `vars` is the program's environment.
pub(crate) fn is_self_contained(program: &Path, vars: &[(OsString, OsString)]) -> bool {
    if vars.iter().any(|(name, _)| LOADER_VARS.iter().any(|loader| name == loader)) {
        return false;
    }
    if !matches!(program.metadata(), Ok(file) if file.is_file() && file.len() <= PROGRAM_BYTES_MAX) {
        return false;
    }
    let Ok(bytes) = std::fs::read(program) else { return false };
    let Some(links) = read_link_info(&bytes[..]) else { return false };
    let is_known =
        |name: &String| name == C_LIBRARY || name == MATH_LIBRARY || name.starts_with(LOADER_PREFIX);
    if links.needed.is_empty() || !links.needed.iter().all(is_known) {
        return false;
    }
    match super::elf::dynamic_symbol_names(&bytes) {
        Some(names) => !WAYS_OUT.iter().any(|part| names.contains(part)),
        None => false,
    }
}
