//! Adds and removes users' keys with tokens. Each key has its own state directory on the login host.

use super::{on_leader, sh};
use dc_integration::FailoverCluster;
use dc_integration::hosts::{HostCommand, HostOutput};

pub fn token(heads: &FailoverCluster) -> String {
    on_leader(heads, "dcsched token --role client --for 1d").stdout.trim().to_owned()
}

/// A shell command that has the key with this name.
pub fn with_key<'a>(heads: &'a FailoverCluster, name: &str, text: &str) -> HostCommand<'a> {
    sh(heads, 0, text).env("XDG_STATE_HOME", heads.host(0).private_dir().join("keys").join(name))
}

pub fn try_join(heads: &FailoverCluster, name: &str, token: &str) -> HostOutput {
    with_key(heads, name, &format!("dcd join --client --name {name} {token}")).run()
}

/// Joins with a token that is unused. As dcd(8) allows, a join whose answer was lost is repeated.
#[track_caller]
pub fn join(heads: &FailoverCluster, name: &str, token: &str) {
    heads.wait_for(&format!("the join of {name}"), || {
        let ended = try_join(heads, name, token);
        assert!(ended.code == 0 || !ended.stderr.contains("token"), "{ended:?}\n{}", heads.daemon_logs());
        (ended.code == 0).then_some(())
    });
}

/// Asserts that the leader refuses a token because it was used.
#[track_caller]
pub fn assert_token_spent(heads: &FailoverCluster, token: &str) {
    heads.wait_for("the refusal of a used token", || {
        let ended = try_join(heads, "second", token);
        assert!(ended.code != 0, "a token was used twice\n{}", heads.daemon_logs());
        ended.stderr.contains("has been used").then_some(())
    });
}

/// Waits until the leader answers a command with this key, or refuses the key; returns whether it answered.
#[track_caller]
pub fn is_trusted(heads: &FailoverCluster, name: &str) -> bool {
    heads.wait_for(&format!("an answer for the key {name}"), || {
        let ended = with_key(heads, name, "dcinfo").run();
        (ended.code == 0 || ended.stderr.contains("does not accept")).then_some(ended.code == 0)
    })
}
