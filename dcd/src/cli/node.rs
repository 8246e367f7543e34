//! Determines this node's name, and its settings in dc.toml.

use super::CliError;
use dc_config::{NodeConfigSettings, SiteConfig, UserDirs};
use dc_net::PeerName;
use dc_sys::files::escaped;
use std::path::{Path, PathBuf};

/// Raw arguments of every command.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct NodeArgs {
    /// The configuration file, instead of the default dc.toml
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// This node's name in the cluster [default: the host's, up to its first dot]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
}

impl NodeArgs {
    /// Reads the whole of dc.toml, from `--config` or the default places.
    pub fn load_site_config(&self) -> Result<SiteConfig, CliError> {
        load(self.config.as_deref())
    }

    /// This node's part of the configuration.
    pub fn node_config(&self, config: &SiteConfig) -> Result<NodeConfigSettings, CliError> {
        Ok(config.node_settings(&self.node_name()?, &host_name())?)
    }

    pub fn node_name(&self) -> Result<PeerName, CliError> {
        let host = host_name();
        match &self.name {
            Some(text) => PeerName::parse(text)
                .map_err(|error| CliError::message(format!("--name {} is {error}", escaped(text)))),
            None => {
                let short = host.split('.').next().unwrap_or_default();
                PeerName::parse(short).map_err(|error| {
                    CliError::message(format!(
                        "this host's name, {}, is {error}; give --name NAME",
                        escaped(short)
                    ))
                })
            }
        }
    }
}

/// Reads the configuration from the named file, or from the default places.
pub fn load(named: Option<&Path>) -> Result<SiteConfig, CliError> {
    let process_env = UserDirs::from_environment();
    Ok(match named {
        Some(path) => dc_config::read_config_file(path, &process_env),
        None => dc_config::load(&process_env),
    }?)
}

pub fn host_name() -> String {
    nix::unistd::gethostname().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}
