//! `dcsched vouch`: runs the enrolment proxy on a login host, with that host's key.

use crate::daemon::{DaemonSignals, SignalAction};
use dc_config::{ServiceEndpoint, SiteConfig, SocketUsers, UserDirs};
use dc_net::{KeyPair, LocalSocketPolicy, PeersFile};
use dc_vouch::{EnrolmentProxy, OneShotSchedulerClient};
use std::os::fd::AsFd;
use std::path::PathBuf;
use thiserror::Error;
use tracing::info;

/// Why the enrolment proxy cannot run, in one line.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{0}")]
pub struct EnrolmentProxyError(String);

fn to_proxy_error(error: impl std::fmt::Display) -> EnrolmentProxyError {
    EnrolmentProxyError(error.to_string())
}

pub struct EnrolmentProxyServer {
    service: EnrolmentProxy,
    signals: DaemonSignals,
}

/// Reads the configuration and opens the enrolment proxy's listening socket.
pub fn open(named: Option<PathBuf>) -> Result<EnrolmentProxyServer, EnrolmentProxyError> {
    let signals = DaemonSignals::install().map_err(to_proxy_error)?;
    let user_dirs = UserDirs::from_environment();
    let config = match named {
        Some(path) => dc_config::read_config_file(&path, &user_dirs),
        None => dc_config::load(&user_dirs),
    };
    let config = config.map_err(to_proxy_error)?;
    let scheduler = build_scheduler_client(&config)?;
    let service = EnrolmentProxy::open(&config.submit.socket, LocalSocketPolicy::Everyone, scheduler)
        .map_err(to_proxy_error)?;
    Ok(EnrolmentProxyServer { service, signals })
}

/// Builds the client for the scheduler. Fails at once on settings that cannot work.
fn build_scheduler_client(config: &SiteConfig) -> Result<OneShotSchedulerClient, EnrolmentProxyError> {
    if config.scheduler.users == SocketUsers::Own {
        return Err(to_proxy_error(
            "dc.toml has a cluster of one user (users = \"own\" in [scheduler]), which needs no dcsched vouch",
        ));
    }
    let addresses = config.scheduler.addresses.clone();
    if !addresses.iter().all(|place| matches!(place, ServiceEndpoint::Tcp(_))) {
        return Err(to_proxy_error(
            "dc.toml does not say where the scheduler is reached from other hosts: listen in [scheduler]",
        ));
    }
    let key = config.submit.key.clone();
    let peers = config.submit.peers.clone();
    let how = "; first run dcd keygen --submit, and follow its instructions";
    KeyPair::read(&key).map_err(|error| EnrolmentProxyError(format!("{error}{how}")))?;
    PeersFile::open(&peers).map_err(|error| EnrolmentProxyError(format!("{error}{how}")))?;
    Ok(OneShotSchedulerClient { addresses, key, peers })
}

impl EnrolmentProxyServer {
    /// Serves requests until a signal ends the process.
    pub fn run(mut self) -> Result<(), EnrolmentProxyError> {
        info!("vouches for the users of this host at {}", self.service.path().display());
        loop {
            while let Some(signal_action) = self.signals.next_action() {
                if matches!(signal_action, SignalAction::Shutdown) {
                    info!("ends");
                    return Ok(());
                }
            }
            self.service.accept_once(Some(self.signals.as_fd())).map_err(to_proxy_error)?;
        }
    }
}
