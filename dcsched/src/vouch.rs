//! `dcsched vouch`: runs the enrolment proxy on a login host, with that host's key.

use crate::daemon::{Signals, Wish};
use dc_config::{Config, Place, Surroundings, Users};
use dc_net::{KeyPair, LocalPolicy, PeersFile};
use dc_vouch::{Asking, Service};
use std::os::fd::AsFd;
use std::path::PathBuf;
use thiserror::Error;
use tracing::info;

/// Why the enrolment proxy cannot run, in one line.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{0}")]
pub struct Failed(String);

fn failed(error: impl std::fmt::Display) -> Failed {
    Failed(error.to_string())
}

pub struct Server {
    service: Service,
    signals: Signals,
}

/// Reads the configuration, and listens.
pub fn open(named: Option<PathBuf>) -> Result<Server, Failed> {
    let signals = Signals::take().map_err(failed)?;
    let surroundings = Surroundings::of_environment();
    let config = match named {
        Some(path) => dc_config::read(&path, &surroundings),
        None => dc_config::load(&surroundings),
    };
    let config = config.map_err(failed)?;
    let scheduler = scheduler(&config)?;
    let service = Service::open(&config.submit.socket, LocalPolicy::Everyone, scheduler).map_err(Failed)?;
    Ok(Server { service, signals })
}

/// Builds the client for the scheduler. Fails at once on settings that cannot work.
fn scheduler(config: &Config) -> Result<Asking, Failed> {
    if config.scheduler.users == Users::Own {
        return Err(failed(
            "dc.toml has a cluster of one user (users = \"own\" in [scheduler]), which needs no dcsched vouch",
        ));
    }
    let places = config.scheduler.addresses.clone();
    if !places.iter().all(|place| matches!(place, Place::Tcp(_))) {
        return Err(failed(
            "dc.toml does not say where the scheduler is reached from other hosts: listen in [scheduler]",
        ));
    }
    let (key, peers) = (config.submit.key.clone(), config.submit.peers.clone());
    let how = "; first run dcd keygen --submit, and follow its instructions";
    KeyPair::read(&key).map_err(|error| Failed(format!("{error}{how}")))?;
    PeersFile::open(&peers).map_err(|error| Failed(format!("{error}{how}")))?;
    Ok(Asking { places, key, peers })
}

impl Server {
    /// Serves requests until a signal ends the process.
    pub fn run(mut self) -> Result<(), Failed> {
        info!("vouches for the users of this host at {}", self.service.path().display());
        loop {
            while let Some(wish) = self.signals.next_wish() {
                if matches!(wish, Wish::End) {
                    info!("ends");
                    return Ok(());
                }
            }
            self.service.turn(Some(self.signals.as_fd())).map_err(failed)?;
        }
    }
}
