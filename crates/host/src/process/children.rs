//! Reads the children of a process from /proc. Only a process itself reaps its children, so it can signal their pids
//! safely; the pids of other processes' children may be reused.

use nix::unistd::Pid;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The current children of all threads of a process; none when the process is gone.
pub fn children_of(pid: Pid) -> io::Result<Vec<Pid>> {
    let mut children = Vec::new();
    let tasks = match std::fs::read_dir(format!("/proc/{pid}/task")) {
        Ok(tasks) => tasks,
        Err(e) if e.kind() == io::ErrorKind::NotFound && Path::new("/proc/self/task").exists() => {
            return Ok(children);
        }
        Err(e) => return Err(e),
    };
    for task in tasks.flatten() {
        match std::fs::read(task.path().join("children")) {
            Ok(text) => children.extend(parse_pids(&text)),
            // An ended thread has no children. On a kernel without these lists, scan all processes.
            Err(_) if Path::new("/proc/thread-self/children").exists() => {}
            Err(_) => return scan_for_children(pid),
        }
    }
    Ok(children)
}

/// Lists the children of this process's first thread, to which orphans are reparented. Cheap to read repeatedly. If
/// other threads have children too, use [`children_of`].
#[derive(Debug)]
pub struct OwnChildList {
    list: Option<File>,
    text: Vec<u8>,
}

impl OwnChildList {
    /// Opens the list of this thread's children in /proc; must be called by the process's first thread.
    #[must_use]
    pub fn open() -> Self {
        let list = File::open("/proc/thread-self/children").ok();
        Self { list, text: Vec::new() }
    }

    /// The current children, including zombies.
    pub fn read(&mut self) -> io::Result<Vec<Pid>> {
        let Some(list) = &self.list else { return scan_for_children(nix::unistd::getpid()) };
        let mut filled = 0;
        loop {
            if filled == self.text.len() {
                self.text.resize(filled + 4096, 0);
            }
            match list.read_at(&mut self.text[filled..], filled as u64)? {
                0 => return Ok(parse_pids(&self.text[..filled]).collect()),
                bytes => filled += bytes,
            }
        }
    }
}

/// Finds the children of `parent` by reading the parent of every process in /proc, for kernels that do not list
/// children.
fn scan_for_children(parent: Pid) -> io::Result<Vec<Pid>> {
    Ok(all_pids()?.into_iter().filter(|pid| parent_of(*pid) == Some(parent)).collect())
}

/// All processes that /proc shows.
pub fn all_pids() -> io::Result<Vec<Pid>> {
    let entries = std::fs::read_dir("/proc")?;
    Ok(entries.flatten().filter_map(|e| e.file_name().to_str()?.parse().ok().map(Pid::from_raw)).collect())
}

/// The parent of a process, if the process exists.
#[must_use]
pub fn parent_of(pid: Pid) -> Option<Pid> {
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The name in parentheses may contain anything, even parentheses; after the last one are numbers.
    let after = stat.iter().rposition(|b| *b == b')')? + 1;
    let text = std::str::from_utf8(stat.get(after..)?).ok()?;
    text.split_ascii_whitespace().nth(1)?.parse().ok().map(Pid::from_raw)
}

/// All descendants of a process, parents before their children.
#[must_use]
pub fn descendants(pid: Pid) -> Vec<Pid> {
    let mut found = children_of(pid).unwrap_or_default();
    let mut next = 0;
    while let Some(pid) = found.get(next).copied() {
        found.extend(children_of(pid).unwrap_or_default());
        next += 1;
    }
    found
}

pub(super) fn parse_pids(text: &[u8]) -> impl Iterator<Item = Pid> {
    text.split(u8::is_ascii_whitespace)
        .filter_map(|word| std::str::from_utf8(word).ok()?.parse().ok())
        .map(Pid::from_raw)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn child_is_listed_until_reaped() {
        let mut child = Command::new("/bin/cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        let pid = Pid::from_raw(child.id() as i32);
        let me = nix::unistd::getpid();
        assert!(children_of(me).unwrap().contains(&pid));
        assert!(OwnChildList::open().read().unwrap().contains(&pid));
        assert!(scan_for_children(me).unwrap().contains(&pid));
        assert_eq!(parent_of(pid), Some(me));
        drop(child.stdin.take());
        child.wait().unwrap();
        assert!(!children_of(me).unwrap().contains(&pid));
        assert_eq!(children_of(pid).unwrap(), []);
    }
}
