//! Locates the scheduler's files, from dc.toml or from a state directory given on the command line.

use super::CliError;
use dc_config::{SiteConfig, SocketUsers, UserDirs};
use std::path::{Path, PathBuf};

/// Raw arguments of every command that looks at who is who.
#[derive(clap::Args, Debug)]
pub struct StatePathArgs {
    /// The configuration file, instead of the default dc.toml
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The scheduler's state directory, with its key, peers and tokens in it; no dc.toml is read then
    #[arg(long, value_name = "DIR", conflicts_with = "config")]
    state: Option<PathBuf>,
}

#[derive(Debug)]
pub struct StatePaths {
    pub state: PathBuf,
    pub key: PathBuf,
    pub peers: PathBuf,
    pub tokens: PathBuf,
    pub accounting_db: PathBuf,
    /// The dc.toml that names these files.
    pub config: Option<PathBuf>,
    /// The backup destination in dc.toml.
    pub backup: Option<dc_config::BackupDestination>,
    /// The scheduler's addresses in dc.toml.
    pub addresses: Vec<dc_config::ServiceEndpoint>,
    /// The scheduler's access settings. Set only if these paths belong to the scheduler in dc.toml.
    pub access: Option<AccessSettings>,
}

/// The scheduler settings that decide whether a new join token or trusted key can be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AccessSettings {
    /// The users whose jobs the cluster runs.
    pub users: SocketUsers,
    /// Whether other hosts can connect.
    pub is_listening: bool,
}

impl AccessSettings {
    fn from_config(config: &SiteConfig) -> Self {
        Self { users: config.scheduler.users, is_listening: config.scheduler.listen.is_some() }
    }
}

impl StatePaths {
    /// Returns the default paths inside a state directory.
    pub fn in_dir(state: &Path) -> Self {
        let at = |name: &str| state.join(name);
        let key = at("key");
        let peers = at("peers");
        let tokens = at("tokens");
        Self {
            state: state.to_owned(),
            key,
            peers,
            tokens,
            accounting_db: at("books.sqlite"),
            config: None,
            backup: None,
            addresses: Vec::new(),
            access: None,
        }
    }

    pub fn from_config(config: &SiteConfig) -> Self {
        let it = config.scheduler.clone();
        let access = Some(AccessSettings::from_config(config));
        Self {
            state: it.state,
            key: it.key,
            peers: it.peers,
            tokens: it.tokens,
            accounting_db: it.accounting_db,
            config: config.file.clone(),
            addresses: [vec![dc_config::ServiceEndpoint::Unix(it.socket)], it.addresses].concat(),
            backup: config.backup.clone(),
            access,
        }
    }
}

impl StatePathArgs {
    /// Resolves the paths of the scheduler's files. If run as root, switches to the user who owns the state directory.
    pub fn resolve_as_owner(&self) -> Result<StatePaths, CliError> {
        let place = self.resolve()?;
        dc_net::switch_to_owner_of(&place.state)?;
        Ok(place)
    }

    /// Resolves the paths of the scheduler's files without switching to their owner.
    pub fn resolve(&self) -> Result<StatePaths, CliError> {
        Ok(match &self.state {
            Some(state) => {
                // An invalid dc.toml does not matter here.
                let config =
                    load_config(None).ok().filter(|config| is_same_path(&config.scheduler.state, state));
                let access = config.as_ref().map(AccessSettings::from_config);
                StatePaths {
                    access,
                    backup: config.and_then(|config| config.backup),
                    ..StatePaths::in_dir(state)
                }
            }
            None => StatePaths::from_config(&load_config(self.config.as_deref())?),
        })
    }
}

fn is_same_path(a: &Path, b: &Path) -> bool {
    matches!((a.canonicalize(), b.canonicalize()), (Ok(a), Ok(b)) if a == b)
}

/// Reads the given configuration file, or else the default one.
pub fn load_config(named: Option<&Path>) -> Result<SiteConfig, CliError> {
    let user_dirs = UserDirs::from_environment();
    Ok(match named {
        Some(path) => dc_config::read_config_file(path, &user_dirs),
        None => dc_config::load(&user_dirs),
    }?)
}
