//! Measures restart latency: ranks write the time at which `main` started to a named pipe, and are killed after a
//! pause.

use crate::error::BenchError;
use crate::kernels::note::{self, NOTE_BYTES};
use crate::random::XorShiftRng;
use crate::{clock, machine};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo};
use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

/// The longest pause between a start and the kill, so that neither side is hit during its startup.
const PAUSE_MAX_US: u64 = 6_000;
const START_TIMEOUT_MS: u16 = 60_000;
/// The longest time between the starts of two ranks of a job.
const START_GAP_MS_MAX: u16 = 1000;

/// The named pipe to which ranks write their start time and pid.
pub struct RankStartPipe {
    pub path: PathBuf,
    pipe: File,
}

impl RankStartPipe {
    pub fn new(path: PathBuf) -> Result<Self, BenchError> {
        mkfifo(&path, Mode::S_IRWXU).map_err(BenchError::os("cannot make a named pipe"))?;
        // Opened for writing too: so opening does not block, and reading never finds the end.
        let pipe =
            OpenOptions::new().read(true).write(true).open(&path).map_err(BenchError::io("open", &path))?;
        Ok(Self { path, pipe })
    }

    /// Reads the next rank's start time and pid. Fails after a timeout.
    pub fn next(&mut self) -> Result<(u64, i32), BenchError> {
        self.next_within(START_TIMEOUT_MS)?.ok_or_else(|| {
            let how = format!("has not started again in {} s", START_TIMEOUT_MS / 1000);
            BenchError::Failed { program: "a rank".into(), how, words: "none".into() }
        })
    }

    fn next_within(&mut self, ms_max: u16) -> Result<Option<(u64, i32)>, BenchError> {
        let mut fds = [PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN)];
        loop {
            match poll(&mut fds, PollTimeout::from(ms_max)) {
                Ok(0) => return Ok(None),
                Ok(_) => break,
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(BenchError::os("poll")(errno)),
            }
        }
        let mut bytes = [0; NOTE_BYTES];
        self.pipe.read_exact(&mut bytes).map_err(BenchError::io("read", &self.path))?;
        Ok(Some(note::read(bytes)))
    }

    /// Waits for a job's ranks to start, one per CPU, and returns their pids.
    pub fn ranks(&mut self) -> Result<Vec<i32>, BenchError> {
        let mut ranks = vec![self.next()?.1];
        // Where CPUs are hardware threads that share cores, fewer ranks run.
        while ranks.len() < machine::allowed_cpus() {
            let Some((_, pid)) = self.next_within(START_GAP_MS_MAX)? else { break };
            ranks.push(pid);
        }
        Ok(ranks)
    }

    /// Kills such a job's ranks in turn; returns the ms from each kill to `main` of the next attempt.
    pub fn kill_ranks(&mut self, kills: usize, random: &mut XorShiftRng) -> Result<Vec<f64>, BenchError> {
        let mut ranks = self.ranks()?;
        let mut times = Vec::new();
        for rank in (0..ranks.len()).cycle().take(kills) {
            let killed_ns = kill_after_random_pause(ranks[rank], random)?;
            let (main_ns, pid) = self.next()?;
            ranks[rank] = pid;
            times.push(elapsed_ms(killed_ns, main_ns));
        }
        Ok(times)
    }
}

/// Kills a process after a random pause, and returns the time of the kill.
pub fn kill_after_random_pause(pid: i32, random: &mut XorShiftRng) -> Result<u64, BenchError> {
    std::thread::sleep(Duration::from_micros(random.below(PAUSE_MAX_US)));
    let now = clock::monotonic_ns();
    kill(Pid::from_raw(pid), Signal::SIGKILL).map_err(BenchError::os("kill"))?;
    Ok(now)
}

/// The time between two instants, in ms.
pub fn elapsed_ms(from_ns: u64, to_ns: u64) -> f64 {
    to_ns.saturating_sub(from_ns) as f64 / 1e6
}
