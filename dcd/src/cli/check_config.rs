//! `dcd --check-config`: reads dc.toml and prints this node's effective settings.

use super::CliError;
use super::node::NodeArgs;
use dc_model::exit;
use dc_sys::files::escaped;
use std::io::Write;
use std::path::PathBuf;

/// Prints this node's effective settings in the format of dc.toml; mistakes in the file are returned as an error that
/// lists them.
pub fn run(args: &NodeArgs, named: Option<PathBuf>, out: &mut dyn Write) -> Result<u8, CliError> {
    let args = NodeArgs { config: named, ..args.clone() };
    let config = args.load_site_config()?;
    let node = args.node_config(&config)?;
    match &config.file {
        Some(path) => writeln!(out, "# {} is good", escaped(path))?,
        None => writeln!(out, "# there is no dc.toml; these are the defaults")?,
    }
    out.write_all(config.to_toml(Some(&node)).as_bytes())?;
    Ok(exit::OK)
}
