//! Finds the kernel's file as a shell would: a name with a slash is a path, and any other is searched in PATH.

pub(crate) mod container;
mod descriptors;
pub(crate) mod interpreter;
pub(crate) mod program;

use crate::process_env::ProcessEnv;
use crate::request::NewJobRequest;
use dc_model::exit;
use nix::unistd::{AccessFlags, access};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Where programs are looked for when PATH is not set.
const DEFAULT_SEARCH_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// Why a kernel cannot be run.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum KernelLookupError {
    /// The kernel's name is found in no directory of PATH.
    #[error("{name}: not found in PATH; {}", remedy_for_missing(name))]
    NotInPath {
        /// The kernel's name, escaped for display.
        name: String,
    },
    /// The path does not exist.
    #[error("{path}: no such file")]
    NoFile {
        /// The kernel's path, escaped for display.
        path: String,
    },
    #[error("{path}: a directory or a special file, which cannot be executed")]
    NoProgram {
        /// The kernel's path, escaped for display.
        path: String,
    },
    #[error("{path}: permission denied; make it executable with chmod +x")]
    Denied {
        /// The kernel's path, escaped for display.
        path: String,
    },
    /// A script with Windows line endings.
    #[error(
        "{path}: its lines end with a carriage return, as on Windows, so that {interpreter} is not found; fix it with sed -i 's/\\r$//' {path}"
    )]
    WindowsLineEndings {
        /// The script's path, escaped for display.
        path: String,
        /// The script's interpreter, escaped.
        interpreter: String,
    },
    /// A kernel argument names a file descriptor that is open only in dcrun, such as `/dev/fd/63`.
    #[error(
        "{argument} is a file that is open in dcrun only: write what <(...) gives into a file, and give its name"
    )]
    Descriptor {
        /// The kernel argument, escaped for display.
        argument: String,
    },
    /// Any other error.
    #[error("{path}: {why}")]
    Other {
        /// The kernel's path, escaped for display.
        path: String,
        why: String,
    },
}

impl KernelLookupError {
    #[must_use]
    pub(crate) fn exit_status(&self) -> u8 {
        match self {
            Self::NotInPath { .. } | Self::NoFile { .. } | Self::WindowsLineEndings { .. } => exit::NOT_FOUND,
            Self::Descriptor { .. } => exit::DC_ERROR,
            _ => exit::CANNOT_EXECUTE,
        }
    }
}

pub(crate) fn find_kernel(job: &NewJobRequest, at: &ProcessEnv) -> Result<PathBuf, KernelLookupError> {
    let name = match job.kernel.first() {
        Some(name) => name.as_os_str(),
        None => OsStr::new(""),
    };
    check_arguments(job.kernel.get(1..).unwrap_or_default())?;
    container::find_program(job, name, at)
}

/// Finds the kernel's executable and returns its absolute path. A relative path is resolved from `cwd`, which is
/// dcrun's working directory and not the ranks'.
pub(crate) fn find_executable(
    name: &OsStr,
    path: Option<&OsStr>,
    cwd: &Path,
) -> Result<PathBuf, KernelLookupError> {
    if name.as_bytes().contains(&b'/') {
        let file = cwd.join(name);
        return check_executable(&file, name).map(|()| file);
    }
    let path = path.unwrap_or(OsStr::new(DEFAULT_SEARCH_PATH));
    let mut denied = None;
    for directory in std::env::split_paths(path) {
        let file = cwd.join(directory).join(name);
        match check_executable(&file, file.as_os_str()) {
            Ok(()) if !name.is_empty() => return Ok(file),
            // Like a shell, skip directories that may not be searched.
            Err(error @ KernelLookupError::Denied { .. }) if file.exists() => denied = denied.or(Some(error)),
            Err(error @ KernelLookupError::WindowsLineEndings { .. }) => return Err(error),
            _ => {}
        }
    }
    Err(denied.unwrap_or_else(|| KernelLookupError::NotInPath { name: escaped(name) }))
}

/// Checks that `file` can be executed. `named` is the name to show in errors.
fn check_executable(file: &Path, named: &OsStr) -> Result<(), KernelLookupError> {
    let path = escaped(named);
    let meta = match std::fs::metadata(file) {
        Ok(meta) => meta,
        Err(e) => {
            use std::io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
            return Err(match e.kind() {
                NotFound | NotADirectory => KernelLookupError::NoFile { path },
                PermissionDenied => KernelLookupError::Denied { path },
                _ => KernelLookupError::Other { path, why: e.to_string() },
            });
        }
    };
    if !meta.is_file() {
        return Err(KernelLookupError::NoProgram { path });
    }
    access(file, AccessFlags::X_OK).map_err(|_| KernelLookupError::Denied { path: path.clone() })?;
    match interpreter::find_crlf_interpreter(file) {
        Some(interpreter) => {
            Err(KernelLookupError::WindowsLineEndings { path, interpreter: escaped(interpreter.as_ref()) })
        }
        None => Ok(()),
    }
}

/// Checks that ranks can use the kernel's arguments.
///
/// # Errors
/// If an argument names a descriptor that is open only in dcrun.
pub(crate) fn check_arguments(arguments: &[OsString]) -> Result<(), KernelLookupError> {
    match descriptors::find_descriptor_argument(arguments) {
        Some(argument) => Err(KernelLookupError::Descriptor { argument: escaped(argument) }),
        None => Ok(()),
    }
}

fn escaped(text: &OsStr) -> String {
    text.to_string_lossy().escape_debug().to_string()
}

fn remedy_for_missing(name: &str) -> String {
    if name.contains(' ') {
        format!("give its words without quotes, or run a shell: sh -c '{name}'")
    } else if name.contains('=') {
        format!("a variable goes before the command, as in {name} dcrun ...")
    } else {
        format!("give its path, such as ./{name}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn write_script(path: &Path, mode: u32) {
        std::fs::write(path, "#!/bin/sh\n").unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn kernel_lookup_follows_shell_rules() {
        let dir = tempfile::tempdir().unwrap();
        let cwd = dir.path();
        for sub in ["a", "b"] {
            std::fs::create_dir(cwd.join(sub)).unwrap();
        }
        write_script(&cwd.join("a/k"), 0o644);
        write_script(&cwd.join("b/k"), 0o755);
        let find = |name: &str, path: &str| find_executable(OsStr::new(name), Some(OsStr::new(path)), cwd);
        assert_eq!(find("k", "a:b"), Ok(cwd.join("b/k")), "relative PATH, the executable one");
        assert_eq!(find("./b/k", "").map(|p| p.ends_with("b/k")), Ok(true));
        assert_eq!(find("k", "a").unwrap_err().exit_status(), 126);
        assert_eq!(find("./a/k", "").unwrap_err().exit_status(), 126);
        assert_eq!(find("./a", "").unwrap_err().exit_status(), 126);
        assert_eq!(find("b", ".").unwrap_err().exit_status(), 127, "directories in PATH are no programs");
        assert_eq!(find("./a/k/x", "").unwrap_err().exit_status(), 127);
        assert_eq!(find("nothing", "a:b").unwrap_err().exit_status(), 127);
        assert_eq!(find("", "a:b").unwrap_err().exit_status(), 127);
    }

    #[test]
    fn kernel_errors_escape_control_characters() {
        let error =
            find_executable(OsStr::new("\x1b[2Jx"), Some(OsStr::new("")), Path::new("/")).unwrap_err();
        assert!(!error.to_string().contains('\x1b'));
    }
}
