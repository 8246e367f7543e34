//! A full disk under the spool: a small file system in memory, in a user and mount namespace of its own.

use dc_integration::command::FinishedCommand;
use dc_integration::{TestDir, linked_fixture};

/// Runs a script with a file system of this size at `disk`. `None`, with a message, if that is impossible.
fn with_disk(test_dir: &TestDir, bytes: &str, script: &str) -> Option<FinishedCommand> {
    std::fs::create_dir_all(test_dir.path("disk")).unwrap();
    let probe = test_dir.command("unshare").args("-rm true").run();
    if probe.code() != 0 {
        dc_test_support::skip!("no user namespaces here: {}", probe.stderr_text().trim());
        return None;
    }
    let mount = format!("mount -t tmpfs -o size={bytes},nr_inodes=5000 none disk || exit 99\n{script}");
    let done = test_dir.command("unshare").args("-rm sh -c").arg(mount);
    Some(done.env("COUNTER", linked_fixture("counter")).run())
}

/// Returns the section of the output that follows the line `== NAME`.
fn output_section<'a>(text: &'a str, name: &str) -> &'a str {
    let head = format!("== {name}\n");
    let start = text.find(&head).unwrap_or_else(|| panic!("no {head:?} in {text}")) + head.len();
    text[start..].split("== ").next().unwrap()
}

#[test]
fn full_disk_prevents_job_creation() {
    let test_dir = TestDir::new();
    let script = r#"dd if=/dev/zero of=disk/filler bs=4k 2>/dev/null
        dcrun -n 2 --spool disk/job sh -c 'echo ran >>"$NOTES"'; echo "status $?"
        echo "== left"; find disk -mindepth 1 ! -name filler"#;
    let Some(done) = with_disk(&test_dir, "64k", script) else { return };
    let done = done.assert_status(0).assert_stderr_line(&["dcrun: ", "disk/job", "No space left"]);
    assert!(done.stdout_text().contains("status 125\n"), "{done}");
    assert_eq!(output_section(&done.stdout_text(), "left"), "", "{done}");
    assert!(test_dir.log().is_empty());
}

/// The journal cannot grow, so no progress can be recorded: the ranks are stopped, everything is kept, and
/// with free space the job can be resumed.
#[test]
fn disk_full_during_run_stops_job_resumably() {
    let test_dir = TestDir::new();
    let script = r#"dcrun -n 1500 --spool disk/job --keep sh -c '
            [ $DC_SUBTASK != 3 ] || dd if=/dev/zero of=disk/filler bs=4k 2>/dev/null
            echo "end $DC_SUBTASK" >>"$NOTES"'
        echo "first $?"; rm disk/filler
        dcrun --resume disk/job --keep; echo "second $?"
        echo "== left"; find disk -name '.tmp*'"#;
    let Some(done) = with_disk(&test_dir, "3m", script) else { return };
    let first = done.stdout_text().lines().find_map(|line| line.strip_prefix("first ")?.parse::<i32>().ok());
    // The space allocated in advance may suffice: then the first run succeeds.
    assert!([Some(0), Some(125)].contains(&first), "{done}");
    if first == Some(125) {
        assert!(done.stderr_text().contains("No space left"), "{done}");
    }
    assert!(done.stdout_text().contains("second 0\n"), "{done}");
    assert_eq!(output_section(&done.stdout_text(), "left"), "", "{done}");
    let mut ran: Vec<u32> = test_dir.logged("end").iter().map(|line| line[1].parse().unwrap()).collect();
    ran.sort_unstable();
    ran.dedup();
    assert_eq!(ran, (0..1500).collect::<Vec<_>>(), "none is lost");
    test_dir.assert_no_processes();
}

/// A checkpoint that does not fit is an error for the kernel; earlier ones stay, no partial file is left.
#[test]
fn full_disk_fails_checkpoint_and_keeps_earlier_ones() {
    let test_dir = TestDir::new();
    let script = r#"STATE_BYTES=300000 DIES=1:19:9 dcrun -n 1 --spool disk/job --keep "$COUNTER"; echo "status $?"
        echo "== left"; find disk -name '.tmp*'
        echo "== verify"; dcspool verify disk/job; echo "verified $?""#;
    let Some(done) = with_disk(&test_dir, "900k", script) else { return };
    assert!(done.stdout_text().contains("status 0\n"), "{done}");
    assert!(done.stdout_text().contains("verified 0\n"), "{done}");
    assert_eq!(output_section(&done.stdout_text(), "left"), "", "{done}");
    let starts: Vec<u64> = test_dir.logged("start").iter().map(|line| line[4].parse().unwrap()).collect();
    assert_eq!(starts.len(), 2, "{done}");
    assert!(starts[1] >= 2, "it goes on from a good one: {starts:?}");
    for line in test_dir.logged("unsaved") {
        assert!(line.join(" ").contains("No space left"), "{line:?}");
    }
}

/// If the result does not fit, the kernel fails with its own status.
#[test]
fn full_disk_fails_the_result_call() {
    let test_dir = TestDir::new();
    let script = r#"dcrun -n 1 --spool disk/job --merge concat:out sh -c '
            head -c 3000000 /dev/zero | dcspool result || exit 17'; echo "status $?"
        echo "== left"; find disk -name '.tmp*'"#;
    let Some(done) = with_disk(&test_dir, "2m", script) else { return };
    assert!(done.stdout_text().contains("status 17\n"), "{done}");
    assert_eq!(output_section(&done.stdout_text(), "left"), "", "{done}");
    assert!(!test_dir.path("out").exists());
    done.assert_stderr(&["No space left"]);
}

/// If the merged file does not fit, that is an error, and no partial file is left.
#[test]
fn full_disk_fails_merge_without_partial_file() {
    let test_dir = TestDir::new();
    let script = r#"dcrun -n 4 --spool job --merge concat:disk/out sh -c '
            head -c 300000 /dev/zero | dcspool result'; echo "status $?"
        echo "== left"; find disk -mindepth 1"#;
    let Some(done) = with_disk(&test_dir, "500k", script) else { return };
    assert!(done.stdout_text().contains("status 125\n"), "{done}");
    assert_eq!(output_section(&done.stdout_text(), "left"), "", "{done}");
    done.assert_stderr(&["disk/out", "No space left"]);
}

#[test]
fn a_result_that_finds_no_room_does_not_become_an_empty_row() {
    let test_dir = TestDir::new();
    let script = r#"dcrun -n 1 --spool disk/job --merge table:out.csv sh -c 'head -c 4M /dev/zero | dcspool result; true'"#;
    let Some(done) = with_disk(&test_dir, "3m", script) else { return };
    done.assert_status(125).assert_stderr(&["its result could not be stored"]);
    assert!(!test_dir.path("out.csv").exists());
}

#[test]
fn a_merge_replaces_no_file_that_is_protected_from_writing() {
    let test_dir = TestDir::new();
    // Root may write to any file, so dcrun runs as another user.
    let script = "echo old >out; chmod a-w out; unshare --map-user=1 dcrun -n 1 --merge concat:out echo new";
    let Some(done) = with_disk(&test_dir, "1m", script) else { return };
    done.assert_status(125).assert_stderr(&["out", "Permission denied"]);
    assert_eq!(std::fs::read_to_string(test_dir.path("out")).unwrap(), "old\n");
}
