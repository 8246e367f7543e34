//! Keeps the link with its token in a private file, if dcweb's output may be read by others.

use crate::local::state_directory;
use dc_cli::CliError;
use dc_model::syntax::escape::escaped;
use dc_sys::files::is_private_stream;
use nix::sys::stat::{SFlag, fstat};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Whether the token may go to standard output. A program that has started dcweb reads it from a pipe, but in a job a
/// pipe may lead to the job's output file.
pub fn may_print_token() -> bool {
    let stdout = io::stdout();
    let is_pipe = matches!(fstat(stdout.as_fd()), Ok(found) if found.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFIFO.bits());
    let is_in_job = ["DC_JOB_UUID", "SLURM_JOB_ID"].iter().any(|name| std::env::var_os(name).is_some());
    is_private_stream(stdout.as_fd()) || is_pipe && !is_in_job
}

/// A file of mode 0600 in the user's state directory, which is removed when this is dropped.
pub struct LinkFile(PathBuf);

impl LinkFile {
    pub fn write(link: &str, host: &str) -> Result<Self, CliError> {
        let state = state_directory()
            .ok_or_else(|| CliError::message("there is no private place for the link: set HOME"))?;
        let prefix = format!("web-link-{host}@");
        let path = state.join(format!("{prefix}{}", std::process::id()));
        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&state)?;
            remove_stale_links(&state, &prefix, &path);
            writeln!(File::options().write(true).create_new(true).mode(0o600).open(&path)?, "{link}")
        };
        write().map_err(|error| CliError::message(format!("cannot write {}: {error}", escaped(&path))))?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for LinkFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// A dcweb that is killed with its job leaves its file, which is named after the process.
fn remove_stale_links(directory: &Path, prefix: &str, own: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.strip_prefix(prefix)) else { continue };
        if entry.path() == own || !Path::new("/proc").join(pid).exists() {
            let _ = fs::remove_file(entry.path());
        }
    }
}
