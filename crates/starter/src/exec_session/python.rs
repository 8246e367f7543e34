//! Takes the frames of a Python program with py-spy, where that is installed.

use super::debugger::{ThreadStack, find_program, run_debugger};
use dc_host::process::activity::is_stopped;
use dc_model::cluster::data::BACKTRACE_FRAMES_MAX;
use nix::unistd::Pid;
use std::path::PathBuf;
use std::process::Command;

const PY_SPY: &str = "py-spy";

/// The py-spy for a process that runs Python: that of the job's PATH, or that of the program's own environment.
fn py_spy_for(pid: Pid) -> Option<PathBuf> {
    let program = std::fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    if !program.file_name()?.as_encoded_bytes().starts_with(b"python") {
        let maps = std::fs::read(format!("/proc/{pid}/maps")).ok()?;
        if !String::from_utf8_lossy(&maps).contains("/libpython") {
            return None;
        }
    }
    // The interpreter of a venv is a link, and only the command line names its directory.
    let command_line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let typed = String::from_utf8_lossy(&command_line).split('\0').next()?.to_owned();
    let typed = PathBuf::from(format!("/proc/{pid}/cwd")).join(typed);
    let mut beside = [typed, program].into_iter().map(|path| path.with_file_name(PY_SPY));
    find_program(PY_SPY).or_else(|| beside.find(|path| path.is_file()))
}

/// The Python frames of each thread. Empty if the process is no Python, or py-spy is missing or fails.
pub(super) fn thread_stacks(pid: Pid) -> Vec<ThreadStack> {
    let Some(py_spy) = py_spy_for(pid) else { return Vec::new() };
    let mut command = Command::new(py_spy);
    command.args(["dump", "--pid", &pid.to_string()]);
    if is_stopped(pid) {
        command.arg("--nonblocking");
    }
    match run_debugger(command, pid) {
        Ok(output) => parse_dump(&String::from_utf8_lossy(&output.stdout), pid),
        Err(_) => Vec::new(),
    }
}

/// Parses `Thread 7 (idle): "MainThread"`, and below that the indented `function (file.py:12)`.
fn parse_dump(text: &str, pid: Pid) -> Vec<ThreadStack> {
    let mut threads: Vec<ThreadStack> = Vec::new();
    for line in text.lines() {
        if let Some(header) = line.strip_prefix("Thread ") {
            let number = header.split(' ').next().and_then(|number| number.parse().ok());
            let id = if header.ends_with("\"MainThread\"") { pid.as_raw() } else { number.unwrap_or(0) };
            threads.push(ThreadStack { id, frames: Vec::new() });
            continue;
        }
        let Some(frame) = line.strip_prefix("    ").and_then(|frame| frame.strip_suffix(')')) else {
            continue;
        };
        if let Some(thread) = threads.last_mut().filter(|thread| thread.frames.len() < BACKTRACE_FRAMES_MAX) {
            thread.frames.push(frame.replacen(" (", " at ", 1));
        }
    }
    threads.retain(|thread| !thread.frames.is_empty());
    // Without the module `threading` no thread has a name.
    if let [only] = &mut threads[..] {
        only.id = pid.as_raw();
    }
    threads
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dump_is_parsed_into_threads() {
        let dump = "Process 7: python a.py\nPython v3.12.1 (/bin/python)\n\nThread 0x7F (idle): \"MainThread\"\n    \
                    step (my (old)/a.py:12)\n    <module> (a.py:30)\nThread 9 (active): \"feeder\"\n    run (b.py:3)\n";
        let main = vec!["step at my (old)/a.py:12".to_owned(), "<module> at a.py:30".to_owned()];
        let expected = [
            ThreadStack { id: 7, frames: main },
            ThreadStack { id: 9, frames: vec!["run at b.py:3".to_owned()] },
        ];
        assert_eq!(parse_dump(dump, Pid::from_raw(7)), expected);
    }
}
