//! `dcsched --check-config`: reads dc.toml and prints the effective settings.

use super::{CliError, state_paths};
use dc_model::exit;
use dc_sys::files::escaped;
use std::io::Write;
use std::path::Path;

/// Prints the effective settings as TOML. For an invalid file, returns an error that lists every mistake.
pub fn run(named: Option<&Path>, out: &mut dyn Write) -> Result<u8, CliError> {
    let config = state_paths::load_config(named)?;
    match &config.file {
        Some(path) => writeln!(out, "# {} is good", escaped(path))?,
        None => writeln!(out, "# there is no dc.toml; these are the defaults")?,
    }
    out.write_all(config.to_toml(None).as_bytes())?;
    Ok(exit::OK)
}
