//! The steps by number, for reporting which one failed. The numbers are part of the reply's format: new ones
//! may be added, but none may change.

use nix::errno::Errno;
use std::fmt;

macro_rules! stages {
    ($($name:ident = $number:literal, $text:literal;)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u8)]
        pub enum Stage {
            $(#[doc = $text] $name = $number,)*
        }

        impl Stage {
            /// All steps at which dc-exec can fail, in the order in which it starts a starter.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The step with this number.
            #[must_use]
            pub fn from_number(number: u8) -> Option<Self> {
                Self::ALL.iter().copied().find(|stage| *stage as u8 == number)
            }

            #[must_use]
            pub fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

stages! {
    Root = 1, "root's rights";
    Config = 2, "configuration";
    Caller = 3, "caller";
    Request = 4, "request";
    Account = 5, "account";
    Starter = 6, "starter's file";
    Directory = 7, "job's directory";
    ProcessSetup = 8, "session, umask, keyring";
    Cgroup = 9, "control group";
    Limits = 10, "resource limits";
    Groups = 11, "setgroups";
    Gid = 12, "setresgid";
    Uid = 13, "setresuid";
    Verify = 14, "check of dropped privileges";
    Capabilities = 15, "capabilities";
    NoNewPrivs = 16, "no_new_privs";
    Descriptors = 17, "descriptors";
    Exec = 18, "exec";
    Kill = 19, "kill";
    Remove = 20, "remove";
    Open = 21, "open";
    Connect = 22, "connect";
    Login = 23, "access denied";
    Hook = 24, "root_hook";
}

/// Why a request to dc-exec failed, completely or in part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DcExecRefusal {
    pub stage: Stage,
    /// The system's error; `None` where dc-exec itself refuses.
    pub errno: Option<Errno>,
    /// One line: what failed, where, and what to do.
    pub why: String,
}

impl DcExecRefusal {
    pub fn by_policy(stage: Stage, why: impl Into<String>) -> Self {
        Self { stage, errno: None, why: why.into() }
    }

    /// The message as one line of printable ASCII, whatever characters a name had.
    #[must_use]
    pub fn printable_line(&self) -> String {
        let is_plain = |c: &char| c.is_ascii_graphic() || *c == ' ';
        self.to_string().chars().map(|c| if is_plain(&c) { c } else { '?' }).collect()
    }

    /// Builds the error for a failed system call; for `map_err`.
    pub fn from_errno(stage: Stage, what: impl Into<String>) -> impl FnOnce(Errno) -> Self {
        move |errno| Self { stage, errno: Some(errno), why: what.into() }
    }
}

impl fmt::Display for DcExecRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.stage.text(), self.why)?;
        match self.errno {
            Some(errno) => write!(f, ": {}", errno.desc()),
            None => Ok(()),
        }
    }
}

impl std::error::Error for DcExecRefusal {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stage_numbers_are_dense_and_round_trip() {
        for (at, stage) in Stage::ALL.iter().enumerate() {
            assert_eq!(*stage as usize, at + 1);
            assert_eq!(Stage::from_number(*stage as u8), Some(*stage));
        }
        assert_eq!(Stage::from_number(0), None);
        assert_eq!(Stage::from_number(255), None);
    }
}
