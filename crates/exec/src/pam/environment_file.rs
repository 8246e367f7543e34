//! The file from which pam_env gives a login its job's variables, which pam_exec cannot set. pam_env reads a fixed
//! path, so logins take turns: the file exists from one step of a login to its next, and names its sshd process.

use crate::stage::{DcExecRefusal, Stage};
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::kill;
use nix::unistd::Pid;
use std::fs::{self, File};
use std::io;
use std::time::Duration;

const DIRECTORY: &str = "/run/dc-ssh";
const PATH: &str = "/run/dc-ssh/environment";
/// How long a login may keep the file. One that takes longer finds another's file, and fails.
const TURN_MAX: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(2);

fn refusal(error: io::Error) -> DcExecRefusal {
    DcExecRefusal::by_policy(Stage::Login, format!("{PATH}: {error}"))
}

fn lock_directory() -> io::Result<Flock<File>> {
    fs::create_dir_all(DIRECTORY)?;
    Flock::lock(File::open(DIRECTORY)?, FlockArg::LockExclusive).map_err(|(_, errno)| errno.into())
}

/// The sshd process that the file names, and the rest of the file.
fn read() -> Option<(Pid, String)> {
    let text = fs::read_to_string(PATH).ok()?;
    let (pid, rest) = text.strip_prefix("# ")?.split_once('\n')?;
    Some((Pid::from_raw(pid.parse().ok()?), rest.to_owned()))
}

fn is_in_use() -> bool {
    let age = fs::metadata(PATH).and_then(|it| it.modified()).ok().and_then(|at| at.elapsed().ok());
    age.is_some_and(|age| age < TURN_MAX) && read().is_some_and(|(sshd, _)| kill(sshd, None).is_ok())
}

/// Waits until no other login has the file, and writes it. dc-exec's timer ends the wait.
pub fn write(sshd: Pid, text: &str) -> Result<(), DcExecRefusal> {
    loop {
        let lock = lock_directory().map_err(refusal)?;
        if !is_in_use() {
            return fs::write(PATH, format!("# {sshd}\n{text}")).map_err(refusal);
        }
        drop(lock);
        std::thread::sleep(RETRY_INTERVAL);
    }
}

/// Removes the file and returns its text, if it was written for this process.
pub fn take(sshd: Pid) -> Result<String, DcExecRefusal> {
    let _lock = lock_directory().map_err(refusal)?;
    let Some((_, text)) = read().filter(|(owner, _)| *owner == sshd) else {
        return Err(refusal(io::Error::other("not written for this login: try again")));
    };
    fs::remove_file(PATH).map(|()| text).map_err(refusal)
}
