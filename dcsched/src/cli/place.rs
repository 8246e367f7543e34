//! Locates the scheduler's files, from dc.toml or from a state directory given on the command line.

use super::Failed;
use dc_config::{Config, Surroundings, Users};
use std::path::{Path, PathBuf};

/// Raw arguments of every command that looks at who is who.
#[derive(clap::Args, Debug)]
pub struct PlaceArgs {
    /// The configuration file, instead of the default dc.toml
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The scheduler's state directory, with its key, peers and tokens in it; no dc.toml is read then
    #[arg(long, value_name = "DIR", conflicts_with = "config")]
    state: Option<PathBuf>,
}

#[derive(Debug)]
pub struct Place {
    pub state: PathBuf,
    pub key: PathBuf,
    pub peers: PathBuf,
    pub tokens: PathBuf,
    pub books: PathBuf,
    /// The dc.toml that names these files.
    pub config: Option<PathBuf>,
    /// The backup destination in dc.toml.
    pub backup: Option<dc_config::Destination>,
    /// The scheduler's addresses in dc.toml.
    pub addresses: Vec<dc_config::Place>,
    /// Set only if these paths belong to the scheduler in dc.toml.
    pub says: Option<Says>,
}

/// Settings of the scheduler that a token or a key must fit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Says {
    /// The users whose jobs the cluster runs.
    pub users: Users,
    /// Whether other hosts can connect.
    pub listens: bool,
}

impl Says {
    fn of(config: &Config) -> Self {
        Self { users: config.scheduler.users, listens: config.scheduler.listen.is_some() }
    }
}

impl Place {
    /// Returns the default paths inside a state directory.
    pub fn below(state: &Path) -> Self {
        let at = |name: &str| state.join(name);
        let (key, peers, tokens) = (at("key"), at("peers"), at("tokens"));
        Self {
            state: state.to_owned(),
            key,
            peers,
            tokens,
            books: at("books.sqlite"),
            config: None,
            backup: None,
            addresses: Vec::new(),
            says: None,
        }
    }

    pub fn of(config: &Config) -> Self {
        let it = config.scheduler.clone();
        let says = Some(Says::of(config));
        Self {
            state: it.state,
            key: it.key,
            peers: it.peers,
            tokens: it.tokens,
            books: it.books,
            config: config.file.clone(),
            addresses: [vec![dc_config::Place::Unix(it.socket)], it.addresses].concat(),
            backup: config.backup.clone(),
            says,
        }
    }
}

impl PlaceArgs {
    /// Resolves the paths. If run as root, switches to the user who owns the state.
    pub fn place(&self) -> Result<Place, Failed> {
        let place = self.find()?;
        dc_net::become_owner(&place.state)?;
        Ok(place)
    }

    /// Resolves the paths without changing the user.
    pub fn find(&self) -> Result<Place, Failed> {
        Ok(match &self.state {
            Some(state) => {
                // An invalid dc.toml does not matter here.
                let config = load(None).ok().filter(|config| is_same(&config.scheduler.state, state));
                let says = config.as_ref().map(Says::of);
                Place { says, backup: config.and_then(|config| config.backup), ..Place::below(state) }
            }
            None => Place::of(&load(self.config.as_deref())?),
        })
    }
}

fn is_same(a: &Path, b: &Path) -> bool {
    matches!((a.canonicalize(), b.canonicalize()), (Ok(a), Ok(b)) if a == b)
}

/// Reads the given configuration file, or else the default one.
pub fn load(named: Option<&Path>) -> Result<Config, Failed> {
    let surroundings = Surroundings::of_environment();
    Ok(match named {
        Some(path) => dc_config::read(path, &surroundings),
        None => dc_config::load(&surroundings),
    }?)
}
