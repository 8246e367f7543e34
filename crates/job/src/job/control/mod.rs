//! Requests from users and the cluster: block, cancel, hold, pause and requeue.

pub(super) mod block;
pub(super) mod cancel;
pub(super) mod hold;
pub(super) mod pause;
pub(super) mod requeue;
pub(super) mod rules;
