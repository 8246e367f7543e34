//! `DC_EXIT_ERROR`: another exit status for dc's own errors.

use dc_model::exit;
use std::ffi::OsStr;

/// The environment variable whose value replaces the exit status of dc's own errors.
pub(crate) const EXIT_ERROR_VAR: &str = "DC_EXIT_ERROR";

/// Parses the value of [`EXIT_ERROR_VAR`], which must be a nonzero exit status.
#[must_use]
pub(crate) fn parse_exit_error(value: &OsStr) -> Option<u8> {
    value.to_str()?.parse().ok().filter(|status| *status > 0)
}

/// Returns dcrun's exit status, with 125 replaced by the value of [`EXIT_ERROR_VAR`].
#[must_use]
pub fn map_exit_status(status: u8) -> u8 {
    if status != exit::DC_ERROR {
        return status;
    }
    std::env::var_os(EXIT_ERROR_VAR).and_then(|value| parse_exit_error(&value)).unwrap_or(status)
}
