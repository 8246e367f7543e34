//! The node vouches for the users of its jobs: a command in a batch script gets a key that lasts as long as the job.

use super::NodeSettings;
use dc_net::LocalSocketPolicy;
use dc_vouch::{EnrolmentProxy, OneShotSchedulerClient, VOUCH_VARIABLE};
use std::path::Path;
use std::time::Duration;
use tracing::warn;

const VOUCH_SOCKET_FILE: &str = "vouch.sock";
/// The delay after a failed accept, as when descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Starts this node's enrolment proxy, and returns the environment variable that points jobs to it. The scheduler's own
/// host needs none.
pub(super) fn start_enrolment_proxy(settings: &NodeSettings, state: &Path) -> Option<String> {
    let addresses: Vec<_> =
        settings.schedulers.iter().filter(|place| place.tcp().is_some()).cloned().collect();
    if addresses.is_empty() {
        return None;
    }
    let place = dc_config::format_endpoints(&addresses);
    let asking =
        OneShotSchedulerClient { addresses, key: settings.key.clone(), peers: settings.peers.clone() };
    let policy = if settings.exec.is_some() { LocalSocketPolicy::Everyone } else { LocalSocketPolicy::Own };
    let opened = EnrolmentProxy::open(&state.join(VOUCH_SOCKET_FILE), policy, asking);
    let started = opened.map_err(|error| error.to_string()).and_then(|service| {
        let variable = format!("{VOUCH_VARIABLE}={place} {}", service.path().display());
        let thread = std::thread::Builder::new().name("vouch".to_owned());
        thread
            .spawn(move || serve_enrolment_proxy(&service))
            .map(|_| variable)
            .map_err(|error| error.to_string())
    });
    started.inspect_err(|why| warn!("batch scripts need their users' own keys on this node: {why}")).ok()
}

fn serve_enrolment_proxy(service: &EnrolmentProxy) {
    loop {
        if let Err(error) = service.accept_once(None) {
            warn!("{error}");
            std::thread::sleep(ACCEPT_RETRY_DELAY);
        }
    }
}
