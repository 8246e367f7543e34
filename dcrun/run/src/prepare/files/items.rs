//! Checks the files of `--items` before anything runs.

use super::merge_target;
use crate::prepare::JobSetupError;
use crate::request::RequestError;
use dc_model::job::{JobOptions, MergeTarget};
use nix::unistd::{AccessFlags, access};
use std::io;

/// Checks the input and output of `--items`.
pub(crate) fn check_item_files(options: &JobOptions) -> Result<(), JobSetupError> {
    let Some(items) = &options.items else { return Ok(()) };
    if !options.merges.is_empty() {
        let (option, why) = ("a new --merge", "the place of the answers was fixed at the job's start");
        return Err(JobSetupError::Request(RequestError::NotWithItems { option, why }));
    }
    if let Some(path) = &items.input {
        // A named pipe is not opened: its writer would see a reader come and go.
        let readable = match path.is_dir() {
            true => Err(io::ErrorKind::IsADirectory.into()),
            false => access(path, AccessFlags::R_OK).map_err(io::Error::from),
        };
        readable.map_err(|source| JobSetupError::Read { path: path.clone(), source })?;
    }
    merge_target::check_resolved_targets(items.output.clone().map(MergeTarget::concat).as_slice())
}
