//! Tests of dcspool as a shell kernel uses it: standalone, and as a rank of a job.

use dc_model::{Attempt, JobUuid, Rank, SubtaskId};
use dc_spool::checkpoint::{CheckpointStore, Region};
use dc_spool::progress::ProgressSlots;
use dc_spool::result::{Dtype, Layout, ResultStore};
use dc_sys::files::OpenDir;
use dc_test_support::text;
use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

const JOB: JobUuid = JobUuid([5; 16]);

struct ShellKernelFixture {
    dir: tempfile::TempDir,
    vars: Vec<(&'static str, String)>,
}

impl ShellKernelFixture {
    /// A standalone kernel: no variables are set, and it has its own directory.
    fn standalone() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), vars: Vec::new() }
    }

    /// A rank: attempt 2 of subtask 4 of a job.
    fn rank() -> Self {
        let dir = tempfile::tempdir().unwrap();
        for name in ["ckpt", "result"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        let spool = dir.path().to_str().unwrap().to_owned();
        let vars = vec![
            ("DC_JOB_UUID", JOB.to_string()),
            ("DC_SPOOL", spool),
            ("DC_SUBTASK", "4".into()),
            ("DC_ATTEMPT", "2".into()),
        ];
        Self { dir, vars }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dcspool"));
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("DC_") {
                command.env_remove(name);
            }
        }
        command.args(args).envs(self.vars.iter().cloned()).current_dir(self.path());
        command
    }

    fn run(&self, args: &[&str], input: &[u8]) -> Output {
        let mut command = self.command(args);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // May fail: a command that refuses its arguments reads no input.
        let _ = child.stdin.take().unwrap().write_all(input);
        child.wait_with_output().unwrap()
    }

    fn run_ok(&self, args: &[&str], input: &[u8]) -> Output {
        let output = self.run(args, input);
        assert_eq!(output.status.code(), Some(0), "{args:?}: {}", text(&output.stderr));
        output
    }
}

/// Input longer than a pipe's buffer and than one write chunk.
fn long_input() -> Vec<u8> {
    (0..1_000_003u32).map(|i| (i % 241) as u8).collect()
}

#[test]
fn standalone_save_and_restore_round_trip() {
    let shell = ShellKernelFixture::standalone();
    let none = shell.run(&["restore", "-v"], b"");
    assert_eq!((none.status.code(), &none.stdout[..], &none.stderr[..]), (Some(1), &b""[..], &b""[..]));
    assert!(!shell.path().join("dc-spool").exists());
    shell.run_ok(&["save", "--step", "10"], b"ten");
    shell.run_ok(&["save", "--step", "20"], &long_input());
    let back = shell.run_ok(&["restore"], b"");
    assert!(back.stdout == long_input() && back.stderr.is_empty());
    let back = shell.run_ok(&["restore", "-v"], b"");
    assert_eq!(text(&back.stderr), "20\n");
    shell.run_ok(&["progress", "5"], b"");
    shell.run_ok(&["result"], b"done");
    shell.run_ok(&["save", "--step", "30"], b"");
    let back = shell.run_ok(&["restore", "-v"], b"");
    assert_eq!((&back.stdout[..], &back.stderr[..]), (&b""[..], &b"30\n"[..]), "an empty one is one");
}

#[test]
fn dc_spool_variable_selects_the_directory() {
    let mut shell = ShellKernelFixture::standalone();
    shell.vars.push(("DC_SPOOL", "elsewhere".into()));
    shell.run_ok(&["save", "--step", "1"], b"x");
    assert!(shell.path().join("elsewhere/ckpt/00000000").exists());
}

#[test]
fn restore_prints_nothing_from_a_damaged_checkpoint() {
    let shell = ShellKernelFixture::standalone();
    shell.run_ok(&["save", "--step", "1"], &long_input());
    let dir = shell.path().join("dc-spool/ckpt/00000000");
    let file = std::fs::read_dir(&dir).unwrap().next().unwrap().unwrap().path();
    let mut bytes = std::fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&file, bytes).unwrap();
    let damaged = shell.run(&["restore"], b"");
    assert_eq!((damaged.status.code(), damaged.stdout.len()), (Some(125), 0));
    assert!(text(&damaged.stderr).starts_with("dcspool: no checkpoint can be used: "));
}

#[test]
fn rank_restores_the_checkpoint_in_its_environment() {
    let mut shell = ShellKernelFixture::rank();
    assert_eq!(shell.run(&["restore"], b"").status.code(), Some(1));
    shell.vars[3].1 = "1".into();
    shell.run_ok(&["save", "--step", "7"], b"seven");
    shell.run_ok(&["save", "--step", "8"], b"eight");
    shell.vars[3].1 = "2".into();
    let spool = OpenDir::open(shell.path()).unwrap();
    let checkpoints = CheckpointStore::open(&spool, JOB).unwrap();
    let choice = checkpoints.newest_valid(SubtaskId(4), None, Attempt(2)).unwrap();
    let (from, older) = (choice.from.unwrap(), choice.older.unwrap());
    shell.vars.push(("DC_RESTART_FROM", from.path.to_str().unwrap().to_owned()));
    shell.vars.push(("DC_RESTART_FROM_OLDER", older.path.to_str().unwrap().to_owned()));
    assert_eq!(shell.run_ok(&["restore"], b"").stdout, b"eight");
    std::fs::write(&from.path, b"torn").unwrap();
    let back = shell.run_ok(&["restore", "-v"], b"");
    assert_eq!(back.stdout, b"seven");
    let lines = text(&back.stderr);
    assert!(lines.starts_with("dc: checkpoint ") && lines.ends_with(" instead\n7\n"), "{lines}");
    std::fs::remove_file(&older.path).unwrap();
    assert_eq!(shell.run(&["restore"], b"").status.code(), Some(125));
}

#[test]
fn rank_commits_its_result() {
    let shell = ShellKernelFixture::rank();
    let results = ResultStore::open(&OpenDir::open(shell.path()).unwrap(), JOB).unwrap();
    let head = || results.open_verified(SubtaskId(4), Attempt(2)).unwrap().format();
    shell.run_ok(&["result"], b"any");
    assert_eq!((head().dtype, head().layout, head().values), (Dtype::U1, Layout::Bytes, 3));
    shell.run_ok(&["result", "--dtype", "f4"], &[0; 12]);
    assert_eq!((head().dtype, head().layout, head().values), (Dtype::F4, Layout::Effective, 3));
    shell.run_ok(&["result", "--dtype", "i2", "--layout", "block", "--values", "2"], &[0; 12]);
    assert_eq!((head().layout, head().cells()), (Layout::Block, 3));
    let odd = shell.run(&["result", "--dtype", "f8"], &[0; 12]);
    assert_eq!(odd.status.code(), Some(125));
    assert_eq!(text(&odd.stderr), "dcspool: 12 bytes are not a whole number of f8 values\n");
    assert_eq!(head().layout, Layout::Block, "the one before stays");
    assert_eq!(std::fs::read_dir(shell.path().join("result")).unwrap().count(), 1);
}

#[test]
fn a_rank_shows_its_progress() {
    let mut shell = ShellKernelFixture::rank();
    let slots = ProgressSlots::create(2).unwrap();
    let path: PathBuf = format!("/proc/{}/fd/{}", std::process::id(), slots.as_fd().as_raw_fd()).into();
    shell.vars.push(("DC_PROGRESS", path.to_str().unwrap().to_owned()));
    shell.vars.push(("DC_RANK", "1".into()));
    shell.run_ok(&["progress", "12"], b"");
    shell.run_ok(&["save", "--step", "3"], b"x");
    let reported = slots.read(Rank(1)).unwrap();
    assert_eq!((reported.subtask, reported.attempt), (SubtaskId(4), Attempt(2)));
    assert_eq!(
        (reported.cells, reported.step, reported.checkpoints),
        (12, 3, 1),
        "each word is a process of its own"
    );
}

#[test]
fn restore_rejects_a_checkpoint_of_memory_regions() {
    let mut shell = ShellKernelFixture::rank();
    let checkpoints = CheckpointStore::open(&OpenDir::open(shell.path()).unwrap(), JOB).unwrap();
    let at = dc_model::Restart { attempt: Attempt(1), step: 1 };
    checkpoints.write(SubtaskId(4), at, &[Region { id: 1, data: b"memory" }]).unwrap();
    let from = checkpoints.newest_valid(SubtaskId(4), None, Attempt(2)).unwrap().from.unwrap();
    shell.vars.push(("DC_RESTART_FROM", from.path.to_str().unwrap().to_owned()));
    let output = shell.run(&["restore"], b"");
    assert_eq!((output.status.code(), output.stdout.len()), (Some(125), 0));
    assert!(text(&output.stderr).contains("regions of a program's memory"));
}

#[test]
fn usage_errors_exit_with_125() {
    let mut shell = ShellKernelFixture::standalone();
    for args in [
        &["save"][..],
        &["save", "--step", "-1"],
        &["save", "--step", "18446744073709551616"],
        &["progress"],
        &["progress", "many"],
        &["result", "--dtype", "f16"],
        &["result", "--layout", "rows"],
        &["result", "--values", "0"],
        &["result", "--dtype", "f8", "--layout", "bytes"],
        &["restore", "file"],
    ] {
        let output = shell.run(args, b"12345678");
        assert_eq!(output.status.code(), Some(125), "{args:?}: {}", text(&output.stderr));
        assert!(output.stdout.is_empty() && !output.stderr.is_empty());
    }
    shell.vars.push(("DC_SUBTASK", "four".into()));
    let output = shell.run(&["save", "--step", "1"], b"x");
    assert_eq!(output.status.code(), Some(125));
    assert_eq!(text(&output.stderr), "dcspool: DC_SUBTASK=\"four\": not a subtask's number\n");
}

#[test]
fn restore_exits_quietly_on_broken_pipe() {
    let shell = ShellKernelFixture::standalone();
    shell.run_ok(&["save", "--step", "1"], &long_input());
    let mut command = shell.command(&["restore"]);
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = command.stdout(writer).stderr(Stdio::piped()).spawn().unwrap().wait_with_output().unwrap();
    assert_eq!((output.status.code(), text(&output.stderr)), (Some(141), String::new()));
}

#[test]
fn a_full_standard_output_is_an_error() {
    let shell = ShellKernelFixture::standalone();
    shell.run_ok(&["save", "--step", "1"], &long_input());
    let full = File::options().write(true).open("/dev/full").unwrap();
    let output = shell.command(&["restore"]).stdout(full).output().unwrap();
    assert_eq!(output.status.code(), Some(125));
    assert!(text(&output.stderr).starts_with("dcspool: cannot write standard output: No space left"));
}
