//! Recognises a process that has exited, but whose files the kernel cannot close while their server is away.

use nix::unistd::Pid;
use std::fs;
use std::path::Path;

/// The flag in a thread's `stat` that says that it never returns to its program.
const PF_EXITING: u64 = 4;
/// The beginnings of the kernel's functions in which a thread waits for NFS, or for pages that are being written.
const FILE_SERVER_WAITS: [&str; 4] = ["rpc_", "nfs", "folio_wait", "wait_on_page"];

/// Whether all that is left of a process is a wait for a file server. It then uses neither cores nor memory.
/// A process that hangs in any other driver, such as a GPU's, does not count.
#[must_use]
pub fn only_closes_files(pid: Pid) -> bool {
    all_threads_close_files(Path::new(&format!("/proc/{pid}/task")))
}

fn all_threads_close_files(tasks: &Path) -> bool {
    let Ok(mut threads) = fs::read_dir(tasks) else { return false };
    threads.all(|thread| matches!(thread, Ok(thread) if is_dead_or_closes_files(&thread.path())))
}

fn is_dead_or_closes_files(thread: &Path) -> bool {
    let stat = fs::read_to_string(thread.join("stat")).unwrap_or_default();
    let Some((_, after_name)) = stat.rsplit_once(')') else { return false };
    let fields: Vec<&str> = after_name.split_ascii_whitespace().collect();
    let [state, _, _, _, _, _, flags, ..] = fields[..] else { return false };
    if state == "Z" {
        return true;
    }
    let is_exiting = matches!(flags.parse::<u64>(), Ok(flags) if flags & PF_EXITING != 0);
    let function = fs::read_to_string(thread.join("wchan")).unwrap_or_default();
    is_exiting && FILE_SERVER_WAITS.iter().any(|start| function.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exiting_thread_that_waits_for_a_file_server_counts() {
        let tasks = tempfile::tempdir().unwrap();
        let write_thread = |id: &str, state: &str, flags: u64, function: &str| {
            let thread = tasks.path().join(id);
            fs::create_dir_all(&thread).unwrap();
            fs::write(thread.join("stat"), format!("{id} (a) Z b) {state} 1 7 7 0 -1 {flags} 0")).unwrap();
            fs::write(thread.join("wchan"), function).unwrap();
        };
        write_thread("7", "Z", 0x40_840c, "0");
        for (flags, function, expected) in [
            (0x40_044c, "rpc_wait_bit_killable", true),
            (0x40_0040, "rpc_wait_bit_killable", false),
            (0x40_044c, "os_acquire_rwlock_write", false),
            (0x40_044c, "0", false),
        ] {
            write_thread("8", "D", flags, function);
            assert_eq!(all_threads_close_files(tasks.path()), expected, "{flags:x} {function}");
        }
        assert!(!only_closes_files(Pid::this()));
    }
}
