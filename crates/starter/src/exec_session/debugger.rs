//! Runs eu-stack or gdb on a process, and reads the frames from its output.

use dc_host::process::activity::is_stopped;
use dc_host::process::syscalls::signal_process;
use dc_model::cluster::data::BACKTRACE_FRAMES_MAX;
use nix::libc::{SIGCONT, SIGKILL};
use nix::unistd::{AccessFlags, Pid, access};
use std::io;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::channel;
use std::time::Duration;

/// How long the debugger may take for the backtraces of one process; reading the debug information of a large program
/// takes some seconds.
const DEBUGGER_TIMEOUT: Duration = Duration::from_secs(60);
/// The job's environment variables that are removed for the debugger. With `DEBUGINFOD_URLS` it would wait for
/// downloads.
const VARS_HIDDEN_FROM_DEBUGGER: [&str; 5] =
    ["LD_PRELOAD", "LD_LIBRARY_PATH", "PYTHONHOME", "PYTHONPATH", "DEBUGINFOD_URLS"];
const GDB_SETTINGS: [&str; 4] =
    ["set auto-load off", "set width 0", "set print frame-arguments none", "set print address off"];

#[derive(Debug)]
pub(super) enum StackDebugger {
    EuStack(PathBuf),
    Gdb(PathBuf),
}

#[derive(PartialEq, Eq, Debug)]
pub(super) struct ThreadStack {
    pub id: i32,
    /// The stack frames, innermost first.
    pub frames: Vec<String>,
}

impl StackDebugger {
    /// Finds a debugger in the job's PATH. eu-stack is preferred, because it stops each thread for a much shorter time.
    pub(super) fn find() -> Option<Self> {
        find_program("eu-stack").map(Self::EuStack).or_else(|| find_program("gdb").map(Self::Gdb))
    }

    /// Takes a process's backtraces: at least one thread with frames, or the reason why there is none.
    pub(super) fn thread_stacks(&self, pid: Pid) -> Result<Vec<ThreadStack>, String> {
        let (Self::EuStack(program) | Self::Gdb(program)) = self;
        let mut command = Command::new(program);
        let read = match self {
            Self::EuStack(_) => {
                command.args(["-m", "-s", "-i", "-n", &BACKTRACE_FRAMES_MAX.to_string()]);
                parse_eu_stack
            }
            Self::Gdb(_) => {
                command.args(["-nx", "-batch"]).args(GDB_SETTINGS.iter().flat_map(|line| ["-iex", line]));
                command.args(["-ex", &format!("thread apply all backtrace {BACKTRACE_FRAMES_MAX}")]);
                parse_gdb
            }
        };
        command.args(["-p", &pid.to_string()]).env("LC_ALL", "C");
        VARS_HIDDEN_FROM_DEBUGGER.iter().for_each(|name| _ = command.env_remove(name));
        let output = run_debugger(command, pid).map_err(|error| format!("{}: {error}", program.display()))?;
        let mut threads = read(&String::from_utf8_lossy(&output.stdout));
        threads.retain(|thread| !thread.frames.is_empty());
        threads.iter_mut().for_each(|thread| thread.frames.truncate(BACKTRACE_FRAMES_MAX));
        if !threads.is_empty() {
            return Ok(threads);
        }
        let received = String::from_utf8_lossy(&output.stderr);
        let why = received.lines().find(|line| line.contains("not permitted")).or(received.lines().next());
        // The pid is removed, so that equal errors can be grouped.
        let why = why.map(|why| why.replace(&pid.to_string(), "PID"));
        Err(why.unwrap_or_else(|| format!("{} has printed no frames ({})", program.display(), output.status)))
    }
}

pub(super) fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    let mut files = std::env::split_paths(&path).map(|dir| dir.join(name));
    files.find(|file| file.is_file() && access(file, AccessFlags::X_OK).is_ok())
}

pub(super) fn run_debugger(mut command: Command, target: Pid) -> io::Result<Output> {
    let was_stopped = is_stopped(target);
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (pid, (sender, ended)) = (Pid::from_raw(child.id().cast_signed()), channel());
    std::thread::Builder::new().spawn(move || sender.send(child.wait_with_output()))?;
    let output = ended.recv_timeout(DEBUGGER_TIMEOUT).unwrap_or_else(|_| {
        let _ = signal_process(pid, SIGKILL as u8);
        let _ = ended.recv_timeout(DEBUGGER_TIMEOUT);
        Err(io::Error::other(format!("no answer within {} s", DEBUGGER_TIMEOUT.as_secs())))
    });
    // A debugger that was killed, also for lack of memory, may leave its SIGSTOP behind.
    if !was_stopped && !matches!(&output, Ok(output) if output.status.code().is_some()) {
        let _ = signal_process(target, SIGCONT as u8);
    }
    output
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Parses the output of eu-stack into thread stacks: `TID 7:`, `#0  0x5586 function - /module`, and below that an
/// indented `/file:line:column`.
fn parse_eu_stack(text: &str) -> Vec<ThreadStack> {
    let mut threads: Vec<ThreadStack> = Vec::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        if let Some(id) = line.strip_prefix("TID ").and_then(|id| id.strip_suffix(':')?.parse().ok()) {
            threads.push(ThreadStack { id, frames: Vec::new() });
        }
        let (Some(thread), Some((_, rest))) =
            (threads.last_mut(), line.strip_prefix('#').and_then(|line| line.split_once(" 0x")))
        else {
            continue;
        };
        let rest = rest.trim_start_matches(|c: char| c.is_ascii_hexdigit());
        let (function, module) = rest.split_once(" - ").unwrap_or((rest, ""));
        // Symbols of libraries may end in a version, such as `@@GLIBC_2.34`.
        let function =
            function.split('@').next().map(str::trim).filter(|name| !name.is_empty()).unwrap_or("??");
        let source = lines.next_if(|line| line.starts_with(' ')).map(|line| file_name(line.trim()));
        thread.frames.push(match source {
            Some(source) => {
                format!("{function} at {}", source.split(':').take(2).collect::<Vec<_>>().join(":"))
            }
            None if module.is_empty() => function.to_owned(),
            None => format!("{function} in {}", file_name(module)),
        });
    }
    threads
}

/// Parses gdb's backtraces into thread stacks: `Thread 1 (Thread 0x7f (LWP 7) "name"):` or `Thread 1 (process 7 …`, and
/// `#0  function (a=...) at file:line` or `… from /module`.
fn parse_gdb(text: &str) -> Vec<ThreadStack> {
    let mut threads: Vec<ThreadStack> = Vec::new();
    for line in text.lines() {
        let id = line.strip_prefix("Thread ").and_then(|line| {
            let (_, rest) = line.split_once("LWP ").or_else(|| line.split_once("process "))?;
            rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
        });
        threads.extend(id.map(|id| ThreadStack { id, frames: Vec::new() }));
        let (Some(thread), Some((_, frame))) =
            (threads.last_mut(), line.strip_prefix('#').and_then(|line| line.split_once(' ')))
        else {
            continue;
        };
        let (call, place) = match (frame.split_once(") at "), frame.split_once(") from ")) {
            (Some((call, source)), _) => (call, format!(" at {}", file_name(source))),
            (_, Some((call, module))) => (call, format!(" in {}", file_name(module))),
            _ => (frame, String::new()),
        };
        let function = match call.rsplit_once(" (") {
            Some((function, _)) => function,
            None => call,
        };
        thread.frames.push(format!("{}{place}", function.trim()));
    }
    threads
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expected() -> Vec<ThreadStack> {
        let frames = ["poll at poll.c:29", "?? in lib a.so", "ns::f(int) in libx.so.1", "??"];
        vec![
            ThreadStack { id: 7, frames: frames.map(str::to_owned).into() },
            ThreadStack { id: 8, frames: vec!["wait at h.c:3".to_owned()] },
        ]
    }

    #[test]
    fn eu_stack_and_gdb_output_parse_to_same_frames() {
        let eu_stack = "PID 7 - process\nTID 7:\n#0  0x00007f poll@@GLIBC_2.2 - /lib/libc.so.6\n    ../linux/poll.c:29:10\n\
                        #1  0x00007e - /my libs/lib a.so\n#2  0x0000ab ns::f(int) - /lib/libx.so.1\n#3  0x000001\n\
                        TID 8:\n#0  0x000055 wait - /h\n    /src/h.c:3\n";
        assert_eq!(parse_eu_stack(eu_stack), expected());
        let gdb = "[New LWP 8]\npoll () at poll.c:29\n\nThread 1 (process 7 \"h\"):\n#0  poll (fds=..., n=...) at ../linux/poll.c:29\n\
                   #1  ?? () from /my libs/lib a.so\n#2  ns::f(int) () from /lib/libx.so.1\n#3  ?? ()\n\n\
                   Thread 2 (Thread 0x7feb (LWP 8) \"h\"):\n#0  wait () at h.c:3\n[Inferior 1 (process 7) detached]\n";
        assert_eq!(parse_gdb(gdb), expected());
        for text in [eu_stack, gdb] {
            for cut in 0..text.len() {
                for part in [&text[..cut], &text[cut..]] {
                    assert!(parse_eu_stack(part).len() <= 2 && parse_gdb(part).len() <= 2);
                }
            }
        }
    }
}
