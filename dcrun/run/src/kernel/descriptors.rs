//! Detects kernel arguments that name a file descriptor open in dcrun, such as those that bash makes of `<(command)`.
//! Ranks do not have that descriptor; and several ranks, or a second attempt, could not read the same pipe from its
//! beginning.

use nix::libc;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

/// Returns the first argument that names a descriptor which dcrun inherited, other than the standard three.
pub(crate) fn find_descriptor_argument(arguments: &[OsString]) -> Option<&OsStr> {
    arguments
        .iter()
        .map(OsString::as_os_str)
        .find(|argument| parse_descriptor_number(argument).is_some_and(is_inherited))
}

/// Parses the descriptor number from an argument such as `/dev/fd/63` or `--input=/dev/fd/63`.
fn parse_descriptor_number(argument: &OsStr) -> Option<i32> {
    let text = std::str::from_utf8(argument.as_bytes()).ok()?;
    let (before, number) = text.rsplit_once('/')?;
    let is_place = before.ends_with("/dev/fd") || before.ends_with("/proc/self/fd");
    number.parse().ok().filter(|number| is_place && *number > 2)
}

/// Whether dcrun inherited this descriptor. Those that dcrun opened itself are close-on-exec.
fn is_inherited(number: i32) -> bool {
    let fdinfo = std::fs::read_to_string(format!("/proc/self/fdinfo/{number}")).unwrap_or_default();
    let flags = fdinfo.lines().find_map(|line| line.strip_prefix("flags:"));
    let flags = flags.and_then(|flags| i32::from_str_radix(flags.trim(), 8).ok());
    flags.is_some_and(|flags| flags & libc::O_CLOEXEC == 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;

    #[test]
    fn only_inherited_descriptors_are_detected() {
        let own = std::fs::File::open("/dev/null").unwrap();
        let words = |text: String| [OsString::from("a/b"), OsString::from("-1"), OsString::from(text)];
        assert_eq!(find_descriptor_argument(&words(format!("/dev/fd/{}", own.as_raw_fd()))), None);
        let given = nix::fcntl::fcntl(&own, nix::fcntl::FcntlArg::F_DUPFD(30)).unwrap();
        for text in [format!("/dev/fd/{given}"), format!("--in=/proc/self/fd/{given}")] {
            assert_eq!(find_descriptor_argument(&words(text.clone())), Some(OsStr::new(&text)));
        }
        for text in ["/dev/fd/0", "/dev/fd/29999", "/dev/fd/x", "/data/30"] {
            assert_eq!(find_descriptor_argument(&words(text.to_owned())), None);
        }
    }
}
