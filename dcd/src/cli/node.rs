//! Determines this node's name, and its settings in dc.toml.

use super::Failed;
use dc_config::{Config, Node, Surroundings};
use dc_net::Name;
use dc_sys::files::shown;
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
    /// Reads the whole configuration.
    pub fn load(&self) -> Result<Config, Failed> {
        load(self.config.as_deref())
    }

    /// This node's part of the configuration.
    pub fn of(&self, config: &Config) -> Result<Node, Failed> {
        Ok(config.node(&self.name_of_node()?, &host())?)
    }

    pub fn name_of_node(&self) -> Result<Name, Failed> {
        let host = host();
        match &self.name {
            Some(text) => {
                Name::parse(text).map_err(|error| Failed::own(format!("--name {} is {error}", shown(text))))
            }
            None => {
                let short = host.split('.').next().unwrap_or_default();
                Name::parse(short).map_err(|error| {
                    Failed::own(format!("this host's name, {}, is {error}; give --name NAME", shown(short)))
                })
            }
        }
    }
}

/// Reads the configuration from the named file, or from the default places.
pub fn load(named: Option<&Path>) -> Result<Config, Failed> {
    let surroundings = Surroundings::of_environment();
    Ok(match named {
        Some(path) => dc_config::read(path, &surroundings),
        None => dc_config::load(&surroundings),
    }?)
}

pub fn host() -> String {
    nix::unistd::gethostname().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}
