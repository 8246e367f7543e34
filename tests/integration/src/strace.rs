//! Fault injection with strace(1): kills a program at any of its system calls, or makes the call fail,
//! without changing the program. Programs that it executes are not traced.

use crate::command::TestCommand;
use crate::random::{TestRng, count_from_env};
use crate::test_dir::TestDir;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The fault injected at a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyscallFault {
    /// SIGKILL to the whole process.
    Kill,
    /// The call fails once with this error, and is not executed.
    Fail(&'static str),
    /// Like `Fail`, but all later calls fail too.
    FailFromHere(&'static str),
}

/// Returns whether strace is installed and may trace. Reports a skip if not.
#[must_use]
pub fn is_available(test_dir: &TestDir) -> bool {
    let found = std::env::var_os("PATH")
        .is_some_and(|path| std::env::split_paths(&path).any(|dir| dir.join("strace").exists()));
    let traces =
        found && test_dir.command("strace").args("-qq -e trace=none -o /dev/null true").run().code() == 0;
    if !traces {
        dc_test_support::skip!("strace(1) is not there, or may not trace");
    }
    traces
}

#[must_use]
pub fn ask(test_dir: &TestDir, words: &[String], program: &Path) -> TestCommand {
    let ask = test_dir.command("strace");
    words.iter().fold(ask, |ask, word| ask.arg(word)).arg(program)
}

/// Writes a script that runs `program` under strace the first time, and directly afterwards.
#[must_use]
pub fn trace_once_script(test_dir: &TestDir, name: &str, words: &[String], program: &Path) -> PathBuf {
    let (words, program) = (words.join(" "), program.display());
    let first = test_dir.path(format!("{name}.first"));
    let first = first.display();
    test_dir.write_script(
        name,
        &format!("if mkdir {first} 2>/dev/null; then exec strace {words} {program}; fi\nexec {program}"),
    )
}

/// A system call, identified as strace does: by its name and its count within its thread.
#[derive(Clone, PartialEq, Eq, Debug)]
struct TracedCall {
    name: String,
    nth: usize,
    /// Number of calls of each name that the thread made before this one.
    before: BTreeMap<String, usize>,
}

/// Returns strace's base arguments. `-D` keeps the program's parent; `-b execve` stops tracing at exec.
fn trace_args(out: &Path) -> Vec<String> {
    let mut words = ["-D", "-f", "-b", "execve", "-qq", "-o"].map(str::to_owned).to_vec();
    words.push(out.to_str().unwrap().to_owned());
    words
}

/// Returns strace's arguments that inject the fault at this call.
fn words(call: &TracedCall, names: &[&str], inject: &SyscallFault) -> Vec<String> {
    let mut words = trace_args(Path::new("/dev/null"));
    let mut add = |what: String| words.extend(["-e".to_owned(), format!("inject={what}")]);
    match inject {
        SyscallFault::Kill => add(format!("{}:signal=KILL:when={}", call.name, call.nth)),
        SyscallFault::Fail(errno) => add(format!("{}:error={errno}:when={}", call.name, call.nth)),
        SyscallFault::FailFromHere(errno) => names.iter().for_each(|name| {
            let before = call.before.get(*name).copied().unwrap_or(0);
            add(format!("{name}:error={errno}:when={}+", before + 1));
        }),
    }
    words
}

/// Parses the distinct calls from strace's output, limited to `names` unless that is empty. Excludes calls that a child
/// also makes before its exec: they would fail in every child, retries included.
fn calls(trace: &str, names: &[&str]) -> Vec<TracedCall> {
    let children = children(trace);
    let mut threads: BTreeMap<&str, BTreeMap<String, usize>> = BTreeMap::new();
    let (mut known, mut of_children) = (BTreeSet::new(), BTreeSet::new());
    let mut calls = Vec::new();
    for line in trace.lines() {
        let Some((thread, rest)) = line.split_once(' ') else { continue };
        let Some((name, _)) = rest.trim_start().split_once('(') else { continue };
        let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        // The first execve is strace's own.
        if !is_name || name == "execve" || !(names.is_empty() || names.contains(&name)) {
            continue;
        }
        let counts = threads.entry(thread).or_default();
        let before = counts.clone();
        let nth = counts.entry(name.to_owned()).or_default();
        *nth += 1;
        let key = (name.to_owned(), *nth);
        if children.contains(thread) {
            of_children.insert(key);
        } else if known.insert(key) {
            calls.push(TracedCall { name: name.to_owned(), nth: *nth, before });
        }
    }
    calls.retain(|call| !of_children.contains(&(call.name.clone(), call.nth)));
    calls
}

/// Returns the pids of the child processes in strace's output, without threads.
fn children(trace: &str) -> BTreeSet<&str> {
    let (mut makes_thread, mut children) = (BTreeMap::new(), BTreeSet::new());
    for line in trace.lines() {
        let Some((maker, rest)) = line.split_once(' ') else { continue };
        let rest = rest.trim_start().trim_start_matches("<... ");
        if !["clone", "fork", "vfork"].iter().any(|name| rest.starts_with(name)) {
            continue;
        }
        if !rest.contains(" resumed>") {
            makes_thread.insert(maker, rest.contains("CLONE_THREAD"));
        }
        if let Some((_, made)) = rest.rsplit_once(" = ")
            && makes_thread.get(maker) == Some(&false)
        {
            children.insert(made.trim());
        }
    }
    children
}

/// A sweep that injects one fault at each selected system call of a scenario.
#[derive(Clone, Debug)]
pub struct SyscallSweep<'a> {
    /// Name of the sweep in its printed summary.
    pub name: &'a str,
    pub fault: SyscallFault,
    /// Comma-separated names of the system calls to inject at; empty for all.
    pub calls: &'a str,
    /// The fault is injected at every n-th call. DC_EVERY overrides this.
    pub every: u64,
}

impl SyscallSweep<'_> {
    /// Runs `session` once to record its calls, then once per selected call, from a random offset. `session` receives
    /// strace's arguments and a description of the fault, and returns whether the fault had an effect. Prints how many
    /// had.
    pub fn run(&self, mut session: impl FnMut(&[String], &str) -> bool) {
        let Self { name, fault, every, .. } = self;
        let names: Vec<&str> = self.calls.split(',').filter(|name| !name.is_empty()).collect();
        let out = tempfile::NamedTempFile::new().unwrap();
        session(&trace_args(out.path()), "undisturbed");
        let calls = calls(&String::from_utf8_lossy(&fs::read(out.path()).unwrap()), &names);
        let mut random = TestRng::for_test(name);
        let every = count_from_env("DC_EVERY", *every).max(1);
        let first = random.below(every.min(calls.len() as u64).max(1)) as usize;
        let taken: Vec<&TracedCall> = calls.iter().skip(first).step_by(every as usize).collect();
        let mut disturbed = 0;
        for call in &taken {
            let what = format!("{name}: {fault:?} at {} {}", call.name, call.nth);
            let start_time = std::time::Instant::now();
            disturbed += usize::from(session(&words(call, &names, fault), &what));
            if start_time.elapsed().as_secs() > 3 {
                println!("{what} took {:?}", start_time.elapsed());
            }
        }
        // A fault may be tolerated, or its call may not recur. In a small sample that can be true of all.
        assert!(disturbed > 0 || taken.len() < 10, "{name}: none of {} calls did anything", taken.len());
        println!(
            "trust: {name} at a system call, every {every}. of {}, seed {}: {disturbed} runs",
            calls.len(),
            random.seed()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STRACE_OUTPUT: &str = "7 execve(\"a\", [\"a\"], 0x1 /* 2 vars */) = 0\n7 read(3, 0x1, 1) = 0\n8 read(3, <unfinished ...>\n\
        7 write(1, \"x(\", 2) = 2\n8 <... read resumed>0x1, 1) = 1\n7 read(3, 0x1, 1) = 0\n7 +++ exited with 0 +++\n";

    #[test]
    fn calls_are_counted_as_strace_counts_them() {
        let named = |names: &[&str]| -> Vec<(String, usize)> {
            calls(STRACE_OUTPUT, names).into_iter().map(|call| (call.name, call.nth)).collect()
        };
        let call = |name: &str, nth| (name.to_owned(), nth);
        assert_eq!(named(&[]), [call("read", 1), call("write", 1), call("read", 2)]);
        assert_eq!(named(&["write"]), [call("write", 1)]);
        // Calls of pid 8 are candidates for injection if it is a thread, but not if it is a process.
        let made = |flags: &str| {
            format!(
                "7 clone3({{flags={flags}}}, 88 <unfinished ...>\n{STRACE_OUTPUT}7 <... clone3 resumed>) = 8\n"
            )
        };
        let of = |flags: &str| calls(&made(flags), &["read"]).len();
        assert_eq!((of("CLONE_VM|CLONE_THREAD"), of("CLONE_VM|CLONE_VFORK")), (2, 1));
        let last = calls(STRACE_OUTPUT, &[]).pop().unwrap();
        let injection_args = |inject| words(&last, &["read", "write", "fsync"], &inject)[7..].join(" ");
        assert_eq!(injection_args(SyscallFault::Kill), "-e inject=read:signal=KILL:when=2");
        assert_eq!(
            injection_args(SyscallFault::FailFromHere("EIO")),
            "-e inject=read:error=EIO:when=2+ -e inject=write:error=EIO:when=2+ -e inject=fsync:error=EIO:when=1+"
        );
    }
}
