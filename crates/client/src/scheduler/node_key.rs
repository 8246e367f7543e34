//! Commands of a node's hooks, and those of root on a node, have no key of their own. They use the node's, with which they
//! may look at the cluster, and drain and resume that node.

use dc_config::{NodeConfigSettings, ServiceEndpoint, SiteConfig};
use dc_net::PeerName;
use nix::unistd::{Uid, geteuid, gethostname, seteuid};
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The settings of the node whose key this process may use.
pub(crate) fn node_with_usable_key(
    config: &SiteConfig,
    var: impl Fn(&str) -> Option<OsString>,
) -> Option<NodeConfigSettings> {
    let named = var("SLURMD_NODENAME").and_then(|name| name.into_string().ok());
    let is_in_job = var("DC_SPOOL").is_some();
    // On a scheduler's host root is known by the socket, and gets a key there.
    let is_socket = |place: &ServiceEndpoint| matches!(place, ServiceEndpoint::Unix(path) if path.exists());
    let is_root_elsewhere = || geteuid().is_root() && !config.client.schedulers.iter().any(is_socket);
    if is_in_job || named.is_none() && !is_root_elsewhere() {
        return None;
    }
    let host = gethostname().ok()?.into_string().ok()?;
    let name = PeerName::parse(named.as_deref().or(host.split('.').next())?).ok()?;
    let node = config.node_settings(&name, &host).ok()?;
    let owner = std::fs::metadata(&node.key).ok()?.uid();
    let may_read_key = geteuid().is_root() || geteuid().as_raw() == owner;
    if may_read_key { Some(node) } else { None }
}

/// Calls `read` as the owner of a node's key: nobody, not even root, trusts a key file of another user.
pub(crate) fn as_owner_of<T>(key: &Path, read: impl FnOnce() -> T) -> T {
    let (own, owner) = (geteuid(), std::fs::metadata(key).map(|it| Uid::from_raw(it.uid())));
    let has_changed = owner.is_ok_and(|owner| owner != own && seteuid(owner).is_ok());
    let files = read();
    if has_changed {
        // The real user ID is still this one.
        let _ = seteuid(own);
    }
    files
}
