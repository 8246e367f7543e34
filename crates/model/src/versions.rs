//! Versions of the messages between dc's processes.
//!
//! Daemons are upgraded one by one, while jobs run, so two releases must be able to communicate. Each side sends its
//! versions in its first message ([`ProtocolVersions::is_compatible_with`]). A new version only appends fields to a
//! message: a reader skips unknown fields, and has a default for those that an older side did not send. A new kind of
//! message is sent only to a side whose version has it.

/// The range of protocol versions that a program supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProtocolVersions {
    pub newest: u16,
    pub oldest: u16,
}

/// The protocol versions that this release supports.
pub const PROTOCOL_VERSIONS: ProtocolVersions = ProtocolVersions { newest: 8, oldest: 7 };

/// The first version with `--checkpoint-done`, `--test-restart`, `--stall` and `--mpi=torch`.
pub const VERSION_8: u16 = 8;

impl ProtocolVersions {
    #[must_use]
    pub fn is_compatible_with(self, other: Self) -> bool {
        self.newest.min(other.newest) >= self.oldest.max(other.oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_releases_are_compatible() {
        let release = |newest: u16, oldest: u16| ProtocolVersions { newest, oldest };
        for (a, b, can) in [
            (release(4, 4), release(4, 4), true),
            (release(5, 4), release(4, 4), true),
            (release(6, 5), release(5, 4), true),
            (release(6, 5), release(4, 4), false),
            (release(4, 4), release(1, 1), false),
        ] {
            assert_eq!((a.is_compatible_with(b), b.is_compatible_with(a)), (can, can), "{a:?} {b:?}");
        }
    }
}
