//! Adds and removes users' keys with tokens. Each key has its own state directory on the login host.

use super::{on_leader, sh};
use dc_integration::Heads;
use dc_integration::hosts::{Ended, Order};

pub fn token(heads: &Heads) -> String {
    on_leader(heads, "dcsched token --role client --for 1d").out.trim().to_owned()
}

/// A shell command that has the key with this name.
pub fn with_key<'a>(heads: &'a Heads, name: &str, text: &str) -> Order<'a> {
    sh(heads, 0, text).env("XDG_STATE_HOME", heads.host(0).own().join("keys").join(name))
}

pub fn try_join(heads: &Heads, name: &str, token: &str) -> Ended {
    with_key(heads, name, &format!("dcd join --client --name {name} {token}")).run()
}

/// Joins with a token that is unused. As dcd(8) allows, a join whose answer was lost is repeated.
#[track_caller]
pub fn join(heads: &Heads, name: &str, token: &str) {
    heads.until(&format!("the join of {name}"), || {
        let ended = try_join(heads, name, token);
        assert!(ended.code == 0 || !ended.err.contains("token"), "{ended:?}\n{}", heads.said());
        (ended.code == 0).then_some(())
    });
}

/// Asserts that the leader refuses a token because it was used.
#[track_caller]
pub fn is_used(heads: &Heads, token: &str) {
    heads.until("the refusal of a used token", || {
        let ended = try_join(heads, "second", token);
        assert!(ended.code != 0, "a token was used twice\n{}", heads.said());
        ended.err.contains("has been used").then_some(())
    });
}

/// Waits until the leader answers a command with this key, or refuses the key; returns whether it answered.
#[track_caller]
pub fn is_trusted(heads: &Heads, name: &str) -> bool {
    heads.until(&format!("an answer for the key {name}"), || {
        let ended = with_key(heads, name, "dcinfo").run();
        (ended.code == 0 || ended.err.contains("does not accept")).then_some(ended.code == 0)
    })
}
