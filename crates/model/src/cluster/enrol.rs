//! Enrolment: the scheduler records a user's key without a token, because the kernel of the scheduler's host,
//! a submit host or a node vouches for the user.

/// The request of a command or a submit host that dcsched record a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Enrol {
    pub request: u64,
    /// The user that a submit host vouches for; empty: the user at the other end of the socket.
    pub user: String,
    /// The cluster named in the user's peers file; zeros: the user has none yet.
    pub knows: [u8; 16],
    /// The public key, Ed25519.
    pub public: [u8; 32],
    /// A signature made with the secret key: proves that the key is this user's.
    pub signature: [u8; 64],
    /// Where a node vouches: the job that the command runs in. The key is removed at its end.
    pub job: Option<u64>,
}
