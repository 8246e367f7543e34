//! The kernel's side of `dc_next`, and its messages with the starter.
//!
//! The kernel connects to a `SOCK_SEQPACKET` socket of its starter and sends [`SubtaskDoneMessage`] after each subtask.
//! The answer has the variables that change ([`encode_env_changes`]) and the descriptors of the new standard output and
//! error. The end of the connection means that there is no further subtask.

use super::{CheckpointSchedule, Kernel, KernelEnv, KernelError};
use dc_model::JobUuid;
use std::collections::BTreeSet;
use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Instant;

/// The maximum length of the starter's answer to `dc_next`. A subtask whose environment variables need more gets a
/// process of its own.
pub const NEXT_ANSWER_BYTES_MAX: usize = 128 << 10;

/// Returns the name of the abstract socket on which a starter serves `dc_next`. `progress` is the value of
/// `DC_PROGRESS`, whose end is unique to the starter.
#[must_use]
pub fn next_subtask_socket_name(job: JobUuid, progress: &Path) -> Vec<u8> {
    // A socket's name has 107 bytes at most.
    let end = progress.as_os_str().as_bytes().rchunks(60).next().unwrap_or_default();
    [format!("dc-next-{job}").as_bytes(), end].concat()
}

/// The message with which a kernel tells its starter that a subtask is finished. The CPU time and peak memory cover the
/// process and its waited-for children since it started.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SubtaskDoneMessage {
    pub cpu_us: u64,
    pub peak_bytes: u64,
}

impl SubtaskDoneMessage {
    pub const BYTES: usize = 16;

    #[must_use]
    pub fn encode(self) -> [u8; Self::BYTES] {
        (u128::from(self.peak_bytes) << 64 | u128::from(self.cpu_us)).to_le_bytes()
    }

    #[must_use]
    pub fn decode(bytes: [u8; Self::BYTES]) -> Self {
        let both = u128::from_le_bytes(bytes);
        Self { cpu_us: both as u64, peak_bytes: (both >> 64) as u64 }
    }
}

/// An environment variable's name and its new value; `None` removes the variable.
pub type EnvVarChange<'a> = (&'a [u8], Option<&'a [u8]>);

fn split(entry: &[u8]) -> EnvVarChange<'_> {
    match entry.iter().position(|byte| *byte == b'=') {
        Some(at) => (&entry[..at], Some(&entry[at + 1..])),
        None => (entry, None),
    }
}

/// Encodes the changes that turn the variables `old` into `new`: `NAME` or `NAME=value`, each ended by a zero byte.
#[must_use]
pub fn encode_env_changes(old: &[CString], new: &[CString]) -> Vec<u8> {
    let (was, is): (BTreeSet<_>, BTreeSet<_>) =
        (old.iter().collect(), new.iter().map(|entry| split(entry.to_bytes()).0).collect());
    let removed = old.iter().map(|entry| split(entry.to_bytes()).0).filter(|name| !is.contains(name));
    let set = new.iter().filter(|entry| !was.contains(entry)).map(|entry| entry.to_bytes());
    removed.chain(set).flat_map(|entry| entry.iter().copied().chain([0])).collect()
}

/// Decodes the variable changes in the starter's answer.
pub fn decode_env_changes(answer: &[u8]) -> impl Iterator<Item = EnvVarChange<'_>> {
    answer.split(|byte| *byte == 0).map(split).filter(|(name, _)| !name.is_empty())
}

/// Where the subtask after the current one comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NextSubtaskSource {
    /// The next subtask was selected from the rank's list; holds the encoded variable changes.
    Listed(Vec<u8>),
    /// The starter may have another subtask; holds the name of its socket.
    Starter(Vec<u8>),
    Nothing,
}

impl Kernel {
    /// Finds where this process gets its next subtask after having run `taken` of them. If the rank has a list of
    /// subtasks, the next one is selected.
    ///
    /// # Errors
    /// When the rank's list of subtasks cannot be read.
    pub fn next_subtask_source(&mut self, taken: u32) -> Result<NextSubtaskSource, KernelError> {
        if self.env.subtask_file.is_none() {
            let starter = self.env.job.zip(self.env.progress_file.as_deref());
            return Ok(starter.map_or(NextSubtaskSource::Nothing, |(job, path)| {
                NextSubtaskSource::Starter(next_subtask_socket_name(job, path))
            }));
        }
        if taken >= self.subtasks()? {
            return Ok(NextSubtaskSource::Nothing);
        }
        self.select(taken)?;
        let KernelEnv { subtask, cells, block, restart_from, .. } = &self.env;
        let block = block.map_or(String::new(), |block| format!("={block}"));
        let cells = cells.unwrap_or_default();
        let mut answer =
            format!("DC_SUBTASK={subtask}\0DC_CELLS={cells}\0DC_BLOCK{block}\0DC_RESTART_FROM").into_bytes();
        if let Some(path) = restart_from {
            answer.extend([b"=", path.as_os_str().as_bytes()].concat());
        }
        Ok(NextSubtaskSource::Listed(answer))
    }

    /// Switches to another attempt of the same job. The domain stays loaded, and the spool open.
    pub fn switch_attempt(&mut self, env: KernelEnv) {
        self.slot = super::open_progress_slot(&env);
        if let (Some(store), Some(attempt)) = (&mut self.store, env.attempt) {
            store.attempt = attempt;
        }
        (self.started_at, self.checkpoint_schedule) =
            (Instant::now(), CheckpointSchedule::new(env.checkpoint_interval, env.checkpoint_budget_percent));
        self.env = env;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_contains_only_changed_variables() {
        let list = |all: &[&str]| all.iter().map(|it| CString::new(*it).unwrap()).collect::<Vec<_>>();
        let answer = encode_env_changes(&list(&["A=1", "B=2", "C=3"]), &list(&["A=1", "C=x=y", "D="]));
        assert_eq!(answer, b"B\0C=x=y\0D=\0");
        let expected: [EnvVarChange<'_>; 3] = [(b"B", None), (b"C", Some(b"x=y")), (b"D", Some(b""))];
        assert_eq!(decode_env_changes(&answer).collect::<Vec<_>>(), expected);
        let done = SubtaskDoneMessage { cpu_us: u64::MAX, peak_bytes: 7 };
        assert_eq!(SubtaskDoneMessage::decode(done.encode()), done);
    }
}
