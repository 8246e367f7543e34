//! The node vouches for the users of its jobs: a command in a batch script gets a key that lasts as long as the job.

use super::Settings;
use dc_net::LocalPolicy;
use dc_vouch::{Asking, Service, VOUCH_VARIABLE};
use std::path::Path;
use std::time::Duration;
use tracing::warn;

const SOCKET: &str = "vouch.sock";
/// The delay after a failed accept, as when descriptors have run out.
const PAUSE: Duration = Duration::from_secs(1);

/// Starts the service, and returns the environment variable for jobs. The scheduler's own host needs none.
pub(super) fn start(settings: &Settings, state: &Path) -> Option<String> {
    let places: Vec<_> = settings.schedulers.iter().filter(|place| place.tcp().is_some()).cloned().collect();
    if places.is_empty() {
        return None;
    }
    let place = dc_config::joined(&places);
    let asking = Asking { places, key: settings.key.clone(), peers: settings.peers.clone() };
    let policy = if settings.exec.is_some() { LocalPolicy::Everyone } else { LocalPolicy::Own };
    let started = Service::open(&state.join(SOCKET), policy, asking).and_then(|service| {
        let variable = format!("{VOUCH_VARIABLE}={place} {}", service.path().display());
        let thread = std::thread::Builder::new().name("vouch".to_owned());
        thread.spawn(move || serve(&service)).map(|_| variable).map_err(|error| error.to_string())
    });
    started.inspect_err(|why| warn!("batch scripts need their users' own keys on this node: {why}")).ok()
}

fn serve(service: &Service) {
    loop {
        if let Err(error) = service.turn(None) {
            warn!("{error}");
            std::thread::sleep(PAUSE);
        }
    }
}
