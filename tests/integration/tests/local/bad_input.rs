//! Invalid input: each case has its own clear message, ends with status 125, and leaves nothing behind.

use dc_integration::TestDir;
use dc_integration::command::FinishedCommand;
use dc_integration::rank_environment::allowed_cpus;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// Asserts that dcrun prints one line with all these parts, ends with 125, runs nothing and leaves nothing.
#[track_caller]
fn assert_refused(test_dir: &TestDir, line: &str, parts: &[&str]) -> FinishedCommand {
    let done = test_dir.dcrun(line).shell_kernel(r#"echo ran >>"$NOTES""#).run().assert_status(125);
    let done = done.assert_stderr_line(parts);
    let lines = done.stderr_text();
    assert!(lines.lines().all(|line| line.starts_with("dcrun: ")), "{done}");
    assert!(lines.lines().count() <= 6, "a clear message is short: {done}");
    assert!(done.stdout.is_empty(), "{done}");
    assert!(test_dir.log().is_empty(), "something ran: {done}");
    test_dir.assert_no_leftovers();
    assert_eq!(fs::read_dir(test_dir.state_dir()).unwrap().count(), 0, "left in the state directory");
    test_dir.assert_no_processes();
    done
}

#[test]
fn masks() {
    let test_dir = TestDir::new();
    let huge = format!("P4\n{} {}\n", u32::MAX, u32::MAX);
    let cases: &[(&str, &[u8], &[&str])] = &[
        ("empty", b"", &["empty"]),
        ("text", b"hello", &["PBM"]),
        ("colour", b"P6\n1 1\n255\nabc", &["P6"]),
        ("cut", b"P4\n100 100\nabc", &["truncated"]),
        ("cut-header", b"P1\n4", &["header"]),
        ("odd-header", b"P1\n4 x\n", &["header"]),
        ("no-cells", b"P1\n0 5\n", &["0"]),
        ("all-land", b"P1\n2 2\n0 0 0 0\n", &["empty"]),
        ("all-land-field", b"P2\n2 1\n9\n0 0\n", &["empty"]),
        ("trailing", b"P4\n8 1\n\xff\xff", &["left after"]),
        ("bad-cell", b"P1\n2 2\n0 1 7 0\n", &["7"]),
        ("negative", b"P2\n2 1\n9\n-4 1\n", &["-"]),
        ("above", b"P2\n2 1\n9\n10 1\n", &["maxval"]),
        ("maxval", b"P2\n2 1\n70000\n1 1\n", &["maxval"]),
        ("huge", huge.as_bytes(), &["large"]),
    ];
    let mut said = BTreeMap::new();
    for (name, bytes, parts) in cases {
        let file = format!("{name}.pbm");
        test_dir.write(&file, bytes);
        let parts = [&["dcrun: ", &file], *parts].concat();
        let done = assert_refused(&test_dir, &format!("-n 2 --domain {file}"), &parts);
        let text = done.stderr_text().replace(&file, "");
        if let Some(other) = said.insert(text.clone(), name) {
            assert!(name.starts_with("all-land"), "{name} and {other} are told alike: {text}");
        }
        // `--plan` refuses it too.
        test_dir.dcrun(&format!("-n 2 --plan --domain {file}")).run().assert_status(125);
    }
}

#[test]
fn unreadable_masks_are_rejected() {
    let test_dir = TestDir::new();
    assert_refused(&test_dir, "--domain nowhere.pbm", &["nowhere.pbm", "No such file"]);
    fs::create_dir(test_dir.path("dir")).unwrap();
    assert_refused(&test_dir, "--domain dir", &["dir", "irectory"]);
    let closed = test_dir.write("closed.pbm", "P1\n1 1\n1\n");
    fs::set_permissions(&closed, fs::Permissions::from_mode(0o000)).unwrap();
    if nix::unistd::geteuid().is_root() {
        // Without these capabilities, file modes hold for root too.
        let ask = test_dir.command("setpriv").args("--bounding-set=-dac_override,-dac_read_search");
        let done = ask.args("dcrun --domain closed.pbm true").run().assert_status(125);
        done.assert_stderr_line(&["closed.pbm", "ermission"]);
    } else {
        assert_refused(&test_dir, "--domain closed.pbm", &["closed.pbm", "ermission"]);
    }
    assert_refused(&test_dir, "--subtasks nowhere", &["nowhere", "No such file"]);
    assert_refused(&test_dir, "--subtasks dir", &["dir", "irectory"]);
}

#[test]
fn lists() {
    let test_dir = TestDir::new();
    let cases: &[(&str, &[u8], &[&str])] = &[
        ("empty", b"", &[]),
        ("comments", b"# nothing\n\n", &[]),
        ("no-cells", b"good 1\nlonely\n", &["line 2"]),
        ("negative", b"a -5\n", &["line 1", "-5"]),
        ("fraction", b"a 1.5\n", &["line 1", "1.5"]),
        ("words", b"a many\n", &["line 1", "many"]),
        ("overflow", b"a 1\nb 99999999999999999999999\n", &["line 2"]),
        ("sum", b"a 18446744073709551615\nb 18446744073709551615\n", &[]),
        ("no-cores", b"a 1 0\n", &["line 1"]),
        ("quote", b"a 1 1 \"open\n", &["line 1"]),
        ("nul", b"a 1 1 x\0y\n", &["line 1"]),
    ];
    for (name, bytes, parts) in cases {
        test_dir.write(name, bytes);
        assert_refused(&test_dir, &format!("--subtasks {name}"), &[&["dcrun: ", name], *parts].concat());
    }
    test_dir.write("nothing-to-do", "a 0\nb 0\n");
    assert_refused(&test_dir, "--subtasks nothing-to-do", &["nothing-to-do", "nothing to run"]);
}

#[test]
fn numbers() {
    let test_dir = TestDir::new();
    assert_refused(&test_dir, "-n 0", &["-n 0"]);
    for bad in ["-1", "x", "1.5", "99999999999999999999", "4294967296", "", " 4", "0x10"] {
        let done = test_dir.dcrun("-n").arg(bad).args("true").run().assert_status(125);
        assert!(done.stderr_text().starts_with("dcrun: "), "{done}");
    }
    assert_refused(&test_dir, "-c 0 -n 1", &["-c 0"]);
    assert_refused(&test_dir, "-n 1 --restarts -1", &["-1"]);
    assert_refused(&test_dir, "-n 1 --restarts many", &["many"]);
    test_dir.write("mask.pbm", "P1\n2 2\n1 1 1 1\n");
    assert_refused(&test_dir, "--domain mask.pbm --split 0", &["--split 0"]);
    assert_refused(&test_dir, "--domain mask.pbm --split many", &["many"]);
    test_dir.assert_no_leftovers();
}

#[test]
fn request_for_too_many_cores_is_rejected() {
    let test_dir = TestDir::new();
    let cores = allowed_cpus().len();
    let more = (cores + 1).to_string();
    assert_refused(&test_dir, &format!("-n 1 -c {more}"), &[&more, &cores.to_string(), "core"]);
    test_dir.write("list", format!("a 5\nb 5 {more}\n"));
    assert_refused(&test_dir, "--subtasks list", &[&more, "core"]);
}

#[test]
fn conflicting_options_are_rejected() {
    let test_dir = TestDir::new();
    test_dir.write("mask.pbm", "P1\n2 2\n1 1 1 1\n");
    test_dir.write("list", "a 1\n");
    assert_refused(&test_dir, "--domain mask.pbm --subtasks list", &["--domain", "--subtasks"]);
    assert_refused(&test_dir, "-n 2 --split 2", &["--domain"]);
    assert_refused(&test_dir, "-n 2 --merge grid:out.npy", &["--domain"]);
    assert_refused(&test_dir, "-n 2 --merge heap:out", &["heap:out"]);
    assert_refused(&test_dir, "-n 2 --merge concat:", &["concat:"]);
    assert_refused(&test_dir, "-n 2 --fill 3", &["--fill"]);
    assert_refused(&test_dir, "-n 2 --force", &["--resume"]);
    assert_refused(&test_dir, "-n 2 --bind board", &["board"]);
    assert_refused(&test_dir, "-n 2 -t soon", &["soon"]);
    assert_refused(&test_dir, "-n 2 -J a/b", &["a/b"]);
    assert_refused(&test_dir, "-n 2 -D nowhere", &["nowhere"]);
    assert_refused(&test_dir, "-n 2 --json=nowhere/events", &["nowhere/events"]);
}

#[test]
fn block_count_is_limited_by_cell_count() {
    let test_dir = TestDir::new();
    test_dir.write("mask.pbm", "P1\n2 2\n1 1 1 0\n");
    // Four ranks but only three cells: at most three blocks, and each cell once.
    let script = r#"echo "ran $DC_BLOCK" >>"$NOTES""#;
    test_dir.dcrun("-n 4 --domain mask.pbm").shell_kernel(script).run().assert_status(0);
    assert!((1..=3).contains(&test_dir.logged("ran").len()), "{:?}", test_dir.log());
}

#[test]
fn unsuitable_spool_directories_are_rejected() {
    let test_dir = TestDir::new();
    // A directory with unrelated files is refused, and left as it is.
    fs::create_dir(test_dir.path("mine")).unwrap();
    test_dir.write("mine/thesis", "years of work");
    assert_refused(&test_dir, "-n 1 --spool mine", &["mine"]);
    assert_eq!(fs::read_to_string(test_dir.path("mine/thesis")).unwrap(), "years of work");
    assert_eq!(fs::read_dir(test_dir.path("mine")).unwrap().count(), 1);
    test_dir.write("file", "x");
    assert_refused(&test_dir, "-n 1 --spool file", &["file", "is a file"]);
    std::os::unix::fs::symlink("mine", test_dir.path("link")).unwrap();
    assert_refused(&test_dir, "-n 1 --spool link", &["link", "is a symbolic link"]);
    let _ = test_dir.command("mkfifo").arg("pipe").run().assert_status(0);
    assert_refused(&test_dir, "-n 1 --spool pipe", &["pipe", "is a named pipe"]);
    assert_refused(&test_dir, "-n 1 --spool nowhere/deep/job", &["nowhere/deep"]);
    assert!(!test_dir.path("nowhere").exists());
    assert_refused(&test_dir, "-n 1 --spool /proc/job", &["/proc/job"]);
}

/// The kept directory of a job that has ended must not be overwritten by another job.
#[test]
fn spool_of_another_job_is_not_overwritten() {
    let test_dir = TestDir::new();
    test_dir.dcrun("-n 1 --spool job --keep true").run().assert_status(0);
    let before = fs::read(test_dir.path("job/job")).unwrap();
    let done =
        test_dir.dcrun("-n 1 --spool job").shell_kernel(r#"echo ran >>"$NOTES""#).run().assert_status(125);
    done.assert_stderr_line(&["dcrun: ", "job"]);
    assert_eq!(fs::read(test_dir.path("job/job")).unwrap(), before);
    assert!(test_dir.log().is_empty());
}

#[test]
fn unusable_state_home_is_reported() {
    let test_dir = TestDir::new();
    let ask = test_dir.dcrun("-n 1 true").env("XDG_STATE_HOME", "/proc/nowhere");
    ask.run().assert_status(125).assert_stderr_line(&["dcrun: ", "/proc/nowhere"]);
    let mut ask = test_dir.dcrun("-n 1 true");
    ask.command.env_remove("XDG_STATE_HOME").env_remove("HOME");
    let done = ask.run();
    assert!([0, 125].contains(&done.code()), "{done}");
}

#[test]
fn invalid_environment_variables_are_rejected() {
    let test_dir = TestDir::new();
    for (name, value) in [("DC_GRACE", "soon"), ("DC_GRACE", "-1"), ("DC_GRACE", "inf")] {
        let done = test_dir.dcrun("-n 1 true").env(name, value).run().assert_status(125);
        done.assert_stderr_line(&["dcrun: ", name]);
    }
    test_dir.assert_no_leftovers();
}

/// An argument larger than exec accepts is reported, and causes no hang or crash.
#[test]
fn argument_too_long_for_exec_is_reported() {
    let test_dir = TestDir::new();
    test_dir.write("list", format!("a 1 1 {}\n", "x".repeat(200_000)));
    let done = test_dir.dcrun("--subtasks list true").run();
    assert!([125, 126].contains(&done.code()), "{done}");
    done.assert_stderr_line(&["dcrun: "]);
    test_dir.assert_no_processes();
}
