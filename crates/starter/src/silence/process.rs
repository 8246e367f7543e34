//! What /proc says about one process: its counters of I/O, and what it waits for.

use dc_host::process::syscalls::pipe_identity;
use dc_host::process::tree::PipeId;
use dc_spool::progress::{PROGRESS_SLOT_BYTES, ProgressFileReader};
use nix::unistd::Pid;
use std::fs::{File, read_dir, read_link};
use std::hash::{Hash, Hasher};
use std::io::Read;
use std::path::Path;

/// FUSE, Lustre, GPFS and NFS may let a thread sleep interruptibly, in kernel functions that begin like this.
const FILE_SYSTEM_WAITS: [&str; 7] =
    ["request_wait_answer", "fuse_", "ptlrpc_", "ldlm_", "cxi", "nfs", "rpc_wait"];

/// Reads a short file of /proc with one call. The text is empty if the process has ended.
pub(super) fn read_proc_file(path: impl AsRef<Path>) -> String {
    let mut buffer = [0; 512];
    let count = File::open(path).and_then(|mut file| file.read(&mut buffer)).unwrap_or(0);
    String::from_utf8_lossy(&buffer[..count]).into_owned()
}

pub(super) fn named_value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// The I/O of a process and of the children that it has reaped.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct IoCounters {
    /// The calls and bytes of read(2) and write(2), whatever the descriptor.
    pub read_calls: u64,
    pub read_bytes: u64,
    pub write_calls: u64,
    pub written_bytes: u64,
    /// The bytes that were fetched from a disk or a file server, or made dirty in the page cache.
    pub storage_bytes: u64,
}

impl IoCounters {
    /// `None` if the process forbids it, as a setuid program does.
    pub fn of(pid: Pid) -> Option<Self> {
        let text = read_proc_file(format!("/proc/{pid}/io"));
        let number = |name| named_value(&text, name)?.parse::<u64>().ok();
        Some(Self {
            read_calls: number("syscr:")?,
            read_bytes: number("rchar:")?,
            write_calls: number("syscw:")?,
            written_bytes: number("wchar:")?,
            storage_bytes: number("read_bytes:")?.wrapping_add(number("write_bytes:")?),
        })
    }

    pub fn since(self, earlier: Self) -> Self {
        Self {
            read_calls: self.read_calls.abs_diff(earlier.read_calls),
            read_bytes: self.read_bytes.abs_diff(earlier.read_bytes),
            write_calls: self.write_calls.abs_diff(earlier.write_calls),
            written_bytes: self.written_bytes.abs_diff(earlier.written_bytes),
            storage_bytes: self.storage_bytes.abs_diff(earlier.storage_bytes),
        }
    }
}

/// The letter that ps(1) shows for a process or thread.
pub(super) fn state_of(directory: &Path) -> Option<char> {
    read_proc_file(directory.join("stat")).rsplit_once(") ")?.1.chars().next()
}

/// Whether a thread of the process waits for a file system or is held by a debugger.
pub(super) fn is_held_up(pid: Pid) -> bool {
    let Ok(threads) = read_dir(format!("/proc/{pid}/task")) else { return false };
    threads.flatten().any(|thread| match state_of(&thread.path()) {
        Some('D' | 'I' | 't') => true,
        Some('S') => {
            let function = read_proc_file(thread.path().join("wchan"));
            FILE_SYSTEM_WAITS.iter().any(|prefix| function.starts_with(prefix))
        }
        _ => false,
    })
}

/// Whether the process is blocked in reading its standard input, and that is one of these pipes.
pub(super) fn awaits_input(pid: Pid, pipes: &[PipeId]) -> bool {
    !pipes.is_empty()
        && read_proc_file(format!("/proc/{pid}/syscall"))
            .starts_with(&format!("{} 0x0 ", nix::libc::SYS_read))
        && match pipe_identity(Path::new(&format!("/proc/{pid}/fd/0"))) {
            Some(pipe) => pipes.contains(&pipe),
            None => false,
        }
}

/// Whether the process is one of dc's commands, such as srun, or a starter.
pub(super) fn is_of_dc(pid: Pid) -> bool {
    let program = read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    matches!(name.trim_end_matches(" (deleted)"), "dcrun" | "dc-starter")
}

/// Adds the progress of a starter's ranks to a hash. A script has such a starter below it when it runs `dcrun --local`.
pub(super) fn hash_progress(pid: Pid, hasher: &mut impl Hasher) -> Option<()> {
    let path = format!("/proc/{pid}/fd/{}", crate::control::inherited_fds::PROGRESS_FD);
    if !read_link(&path).ok()?.to_str()?.starts_with("/memfd:dc-progress") {
        return None;
    }
    let file = File::open(path).ok()?;
    let slot_count = file.metadata().ok()?.len() / PROGRESS_SLOT_BYTES as u64;
    let slots = ProgressFileReader::new(file.into()).ok()?;
    for progress in (0..slot_count as u32).filter_map(|rank| slots.read(dc_model::Rank(rank))) {
        (progress.subtask.0, progress.cells, progress.step, progress.checkpoints).hash(hasher);
    }
    Some(())
}
