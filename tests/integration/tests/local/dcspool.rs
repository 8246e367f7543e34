//! `dcspool` without dcrun, as typed at a prompt; and its listing of jobs.

use dc_integration::{TestDir, linked_fixture};
use std::fs;

#[test]
fn dcspool_saves_and_restores_without_dcrun() {
    let test_dir = TestDir::new();
    let none = test_dir.dcspool("restore").run().assert_status(1);
    assert!(none.stdout.is_empty(), "{none}");
    test_dir.dcspool("save --step 3").run_with_stdin(b"three").assert_status(0);
    test_dir.dcspool("save --step 7").run_with_stdin(b"seven\0\xff").assert_status(0);
    assert!(test_dir.path("dc-spool").is_dir(), "in ./dc-spool");
    let back = test_dir.dcspool("restore").run().assert_status(0);
    assert_eq!(back.stdout, b"seven\0\xff");
    assert!(back.stderr.is_empty(), "{back}");
    let printed = test_dir.dcspool("restore -v").run().assert_status(0);
    assert!(printed.stderr_text().contains('7') && printed.stdout == back.stdout, "{printed}");
}

#[test]
fn dcspool_uses_the_directory_in_dc_spool() {
    let test_dir = TestDir::new();
    let other = test_dir.path("other");
    test_dir.dcspool("save --step 1").env("DC_SPOOL", &other).run_with_stdin(b"x").assert_status(0);
    assert!(!test_dir.path("dc-spool").exists());
    assert_eq!(test_dir.dcspool("restore").env("DC_SPOOL", &other).run().assert_status(0).stdout_text(), "x");
    test_dir.dcspool("restore").run().assert_status(1);
}

#[test]
fn large_checkpoint_round_trips() {
    let test_dir = TestDir::new();
    let bytes: Vec<u8> = (0..5_000_000u32).map(|i| (i.wrapping_mul(31) >> 7) as u8).collect();
    test_dir.dcspool("save --step 1").run_with_stdin(&bytes).assert_status(0);
    assert!(test_dir.dcspool("restore").run().assert_status(0).stdout == bytes);
    test_dir.dcspool("save --step 2").run_with_stdin(b"").assert_status(0);
    assert_eq!(test_dir.dcspool("restore").run().assert_status(0).stdout, b"");
}

/// A truncated newest checkpoint is skipped with a message; if none is valid, that is an error.
#[test]
fn truncated_checkpoint_is_skipped() {
    let test_dir = TestDir::new();
    test_dir.dcspool("save --step 3").run_with_stdin(b"three").assert_status(0);
    test_dir.dcspool("save --step 7").run_with_stdin(b"seven").assert_status(0);
    let dir = test_dir.path("dc-spool/ckpt/00000000");
    let mut files: Vec<_> = fs::read_dir(&dir).unwrap().map(|e| e.unwrap().path()).collect();
    files.sort();
    let newest = files.pop().unwrap();
    let bytes = fs::read(&newest).unwrap();
    for cut in [bytes.len() - 1, bytes.len() / 2, 1, 0] {
        fs::write(&newest, &bytes[..cut]).unwrap();
        let done = test_dir.dcspool("restore").run().assert_status(0);
        assert_eq!(done.stdout_text(), "three", "cut at {cut}");
        assert!(!done.stderr.is_empty(), "passed over, and said");
        let verified = test_dir.dcspool("verify dc-spool").run();
        assert_ne!(verified.code(), 0, "{verified}");
    }
    fs::write(&newest, &bytes).unwrap();
    assert_eq!(test_dir.dcspool("restore").run().assert_status(0).stdout_text(), "seven");
}

#[test]
fn dcspool_takes_progress_and_result_without_dcrun() {
    let test_dir = TestDir::new();
    test_dir.dcspool("progress 12").run().assert_status(0);
    test_dir.dcspool("result").run_with_stdin(b"any bytes").assert_status(0);
    test_dir.dcspool("result --dtype f8").run_with_stdin(&1.5f64.to_le_bytes()).assert_status(0);
    let odd = test_dir.dcspool("result --dtype f8").run_with_stdin(b"12345").assert_status(125);
    odd.assert_stderr(&["5"]);
    let unknown = test_dir.dcspool("result --dtype f16").run_with_stdin(b"12");
    assert_ne!(unknown.code(), 0, "{unknown}");
}

#[test]
fn dcspool_rejects_bad_arguments() {
    let test_dir = TestDir::new();
    for line in [
        "",
        "save",
        "save --step x",
        "save --step -1",
        "progress",
        "progress x",
        "ls nowhere",
        "verify nowhere",
        "fly",
    ] {
        let done = test_dir.dcspool(line).run_with_stdin(b"");
        assert!(
            done.code() > 1,
            "{line:?} ends with {}; 1 means that there is no checkpoint: {done}",
            done.code()
        );
        assert!(done.stdout.is_empty(), "{line:?}: {done}");
        assert!(done.stderr_text().lines().all(|line| line.starts_with("dcspool: ")), "{line:?}: {done}");
    }
    assert!(!test_dir.path("dc-spool").exists(), "nothing was made");
}

/// If only some of dc's variables are set, that is an error; no separate spool is created beside the job's.
#[test]
fn dcspool_rejects_incomplete_job_environment() {
    let test_dir = TestDir::new();
    let ask = test_dir.dcspool("restore").env("DC_JOB_UUID", "00010203-0405-0607-0809-0a0b0c0d0eff");
    let done = ask.run();
    assert!(done.code() > 1, "{done}");
    done.assert_stderr(&["DC_"]);
}

#[test]
fn dcspool_lists_a_job_directory() {
    let test_dir = TestDir::new();
    test_dir.write("list", "north 40\nland 0\nsouth 20\n");
    let script = r#"echo x | dcspool save --step 5; echo y | dcspool result; [ $DC_SUBTASK != 2 ] || exit 3"#;
    let ask = test_dir.dcrun("--subtasks list --spool job --keep-going --restarts 0").shell_kernel(script);
    ask.run().assert_status(3);
    let listed = test_dir.dcspool("ls job").run().assert_status(0);
    let line = |name: &str| {
        let text = listed.stdout_text();
        text.lines()
            .find(|line| line.contains(name))
            .unwrap_or_else(|| panic!("no {name}: {listed}"))
            .to_owned()
    };
    assert!(line("north").contains("completed"), "{listed}");
    assert!(line("south").contains("failed"), "{listed}");
    assert!(listed.stdout_text().contains("2 completed, 1 failed"), "{listed}");
    assert!(line("south").contains("step 5"), "its newest checkpoint: {listed}");
    test_dir.dcspool("verify job").run().assert_status(0);
}

/// The C kernel without dcrun: killed and started again, it continues; the result is where dcspool says.
#[test]
fn c_kernel_resumes_without_dcrun() {
    let test_dir = TestDir::new();
    let counter = linked_fixture("counter");
    test_dir.command(&counter).env("DIES", "1:7:9").run().assert_status(137);
    let done = test_dir.command(&counter).run().assert_status(0);
    assert_eq!(done.stdout_text(), "subtask 0: 2870\n");
    let starts: Vec<_> = test_dir.logged("start").iter().map(|line| line[4].clone()).collect();
    assert_eq!(starts, ["0", "6"]);
    test_dir.dcspool("verify dc-spool").run().assert_status(0);
}
