//! Enrolment: the scheduler records a user's key without a token, because the user's identity is attested by the OS of
//! the scheduler's host, by a submit host or by a node.

use crate::wire::fields::Text;
use serde::{Deserialize, Serialize};

/// A request from a command or a submit host to record a user's key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EnrolRequest {
    pub request: u64,
    /// The user that a submit host enrols as a proxy; empty: the user at the other end of the socket.
    #[serde(with = "Text::<64>")]
    pub user: String,
    /// The cluster named in the user's peers file; zeros: the user has none yet.
    pub known_cluster: [u8; 16],
    /// The public key, Ed25519.
    pub public_key: [u8; 32],
    /// A signature made with the secret key: proves that the key is this user's.
    #[serde(with = "serde_bytes")]
    pub signature: [u8; 64],
    /// If a node is the proxy: the job that the command runs in. The key is removed when the job ends.
    pub job: Option<u64>,
}
