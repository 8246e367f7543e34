//! `dcsched --check-config`: reads dc.toml and prints the effective settings.

use super::{Failed, place};
use dc_model::exit;
use dc_sys::files::shown;
use std::io::Write;
use std::path::Path;

/// Prints the effective settings as TOML. For an invalid file, returns an error that lists every mistake.
pub fn run(named: Option<&Path>, out: &mut dyn Write) -> Result<u8, Failed> {
    let config = place::load(named)?;
    match &config.file {
        Some(path) => writeln!(out, "# {} is good", shown(path))?,
        None => writeln!(out, "# there is no dc.toml; these are the defaults")?,
    }
    out.write_all(config.written(None).as_bytes())?;
    Ok(exit::OK)
}
