//! Several dcruns on one host: each claims the CPUs it uses, prefers unclaimed ones, and reports with which
//! jobs it shares CPUs. And dcruns started inside a dcrun.

use dc_integration::rank_environment::{allowed_cpus, parse_cpu_list};
use dc_integration::{PtySession, RunningCommand, TestCommand, TestDir, until};
use std::path::{Path, PathBuf};

/// A separate directory for claims.
fn claims_dir(test_dir: &TestDir) -> PathBuf {
    let shared = test_dir.path("shared");
    std::fs::create_dir(&shared).unwrap();
    shared
}

fn claim_count(shared: &Path) -> usize {
    std::fs::read_dir(shared.join("dc-claims")).map_or(0, Iterator::count)
}

/// A kernel that prints its CPUs, and waits.
fn waiting_kernel(test_dir: &TestDir) -> PathBuf {
    test_dir.write_script("waits", "echo \"up $DC_CPUS\"\nwhile ! test -e go; do sleep 0.02; done\n")
}

/// The CPUs printed by the first rank.
fn cpus(running: &RunningCommand) -> Vec<u32> {
    let line = running.wait_for_stdout("up ");
    parse_cpu_list(line.trim_end().strip_prefix("up ").unwrap())
}

/// Whether there are two cores; prints what is skipped if not.
fn has_two_cores(what: &str) -> bool {
    let enough = allowed_cpus().len() >= 2;
    if !enough {
        dc_test_support::skip!("needs a second CPU: {what}");
    }
    enough
}

fn with_claims(ask: TestCommand, shared: &Path) -> TestCommand {
    ask.env("DC_CLAIMS", shared)
}

const SHARING_WARNING: &str = "used by another dcrun as well: process";

#[test]
fn second_dcrun_prefers_unclaimed_cores() {
    if !has_two_cores("two dcruns beside each other") {
        return;
    }
    let test_dir = TestDir::new();
    let shared = claims_dir(&test_dir);
    let kernel = waiting_kernel(&test_dir);
    let first = with_claims(test_dir.dcrun("-n 1 -J wave").arg(&kernel), &shared).start();
    let of_first = cpus(&first);
    let free = allowed_cpus().len() - 1;
    let plan = with_claims(test_dir.dcrun("-n 1 --plan --json"), &shared).run().assert_status(0);
    let second = with_claims(test_dir.dcrun(&format!("-l -n {free}")).arg(&kernel), &shared).start();
    let second = {
        second.wait_for_stdout("up ");
        test_dir.write("go", "");
        second.finish().assert_status(0)
    };
    assert_eq!(second.stderr_text(), "", "there is room beside the first");
    for line in second.stdout_text().lines() {
        let own = parse_cpu_list(line.rsplit(' ').next().unwrap());
        assert!(own.iter().all(|cpu| !of_first.contains(cpu)), "{of_first:?} are taken: {second}");
    }
    let planned = format!("\"cpus\":\"{}\"", of_first[0]);
    assert!(!plan.stdout_text().contains(&planned), "a plan is for the host as it is: {plan}");
    first.finish().assert_status(0);
    assert_eq!(claim_count(&shared), 0, "nothing is left");
}

#[test]
fn shared_cpus_are_reported_in_one_line() {
    let test_dir = TestDir::new();
    let shared = claims_dir(&test_dir);
    let kernel = waiting_kernel(&test_dir);
    let all = allowed_cpus().len();
    let first = with_claims(test_dir.dcrun("-n 1 -J wave").arg(&kernel), &shared).start();
    let of_first = cpus(&first);
    let wide = |options: &str| test_dir.dcrun(&format!("{options} -n {all} true"));
    let second = with_claims(wide(""), &shared).run().assert_status(0);
    let who = format!("{SHARING_WARNING} {} of user ", first.pid());
    assert_eq!(second.stderr_text().lines().count(), 1, "{second}");
    let second = second.assert_stderr_line(&[&who, "(job wave)", &format!("CPU {} is", of_first[0])]);
    assert_eq!(second.stdout, b"");
    with_claims(wide("--bind none"), &shared).run().assert_status(0).assert_stderr(&[&who]);
    assert_eq!(with_claims(wide("-q"), &shared).run().assert_status(0).stderr_text(), "");
    if all > 1 {
        let beside = with_claims(test_dir.dcrun("-n 1 --bind none true"), &shared).run().assert_status(0);
        assert_eq!(beside.stderr_text(), "", "an unbound one finds room");
    } else {
        dc_test_support::skip!("a dcrun on the free cores: there is one CPU");
    }
    assert_eq!(claim_count(&shared), 1, "the first one's alone");
    test_dir.write("go", "");
    first.finish().assert_status(0);
    assert_eq!(claim_count(&shared), 0);
}

#[test]
fn unbound_ranks_claim_no_cpus() {
    let test_dir = TestDir::new();
    let shared = claims_dir(&test_dir);
    let kernel = waiting_kernel(&test_dir);
    let first = with_claims(test_dir.dcrun("-n 1 --bind none").arg(&kernel), &shared).start();
    first.wait_for_stdout("up ");
    assert_eq!(claim_count(&shared), 0);
    let all = allowed_cpus().len();
    let second = with_claims(test_dir.dcrun(&format!("-n {all} true")), &shared).run().assert_status(0);
    assert_eq!(second.stderr_text(), "");
    test_dir.write("go", "");
    first.finish().assert_status(0);
}

#[test]
fn a_claim_dies_with_its_dcrun() {
    let test_dir = TestDir::new();
    let shared = claims_dir(&test_dir);
    let kernel = waiting_kernel(&test_dir);
    let first = with_claims(test_dir.dcrun("-n 1").arg(&kernel), &shared).start();
    first.wait_for_stdout("up ");
    first.kill();
    assert_eq!(claim_count(&shared), 1, "nobody was there to remove it");
    let all = allowed_cpus().len();
    let second = with_claims(test_dir.dcrun(&format!("-n {all} true")), &shared).run().assert_status(0);
    assert_eq!(second.stderr_text(), "", "the dead one's cores are free");
    assert_eq!(claim_count(&shared), 0, "the next one cleans up");
    test_dir.assert_no_processes();
}

#[test]
fn simultaneous_dcruns_choose_different_cores() {
    if !has_two_cores("two dcruns that start together") {
        return;
    }
    let test_dir = TestDir::new();
    let shared = claims_dir(&test_dir);
    let kernel = waiting_kernel(&test_dir);
    let go = test_dir.path("go");
    for round in 0..12 {
        let pair = [(); 2].map(|()| with_claims(test_dir.dcrun("-n 1").arg(&kernel), &shared).start());
        let [one, other] = [cpus(&pair[0]), cpus(&pair[1])];
        assert_ne!(one, other, "round {round}");
        test_dir.write("go", "");
        for running in pair {
            assert_eq!(running.finish().assert_status(0).stderr_text(), "");
        }
        std::fs::remove_file(&go).unwrap();
    }
}

#[test]
fn junk_in_claims_directory_blocks_no_job() {
    let test_dir = TestDir::new();
    let shared = claims_dir(&test_dir);
    let claims = shared.join("dc-claims");
    with_claims(test_dir.dcrun("-n 1 true"), &shared).run().assert_status(0);
    nix::unistd::mkfifo(&claims.join("pipe.claim"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    std::fs::create_dir(claims.join("dir.claim")).unwrap();
    std::os::unix::fs::symlink(test_dir.path("none"), claims.join("link.claim")).unwrap();
    let text = "dc-claim 2\npid 1\njob 0\nname x\u{1b}[31m\n".repeat(9999);
    std::fs::write(claims.join("long.claim"), text).unwrap();
    let held = std::fs::File::open(claims.join("long.claim")).unwrap();
    let _held = nix::fcntl::Flock::lock(held, nix::fcntl::FlockArg::LockExclusiveNonblock).unwrap();
    let turn = std::fs::File::open(&claims).unwrap();
    let _turn = nix::fcntl::Flock::lock(turn, nix::fcntl::FlockArg::LockExclusiveNonblock).unwrap();
    let quiet = with_claims(test_dir.dcrun("-n 1 echo done"), &shared).run().assert_status(0);
    assert_eq!((quiet.stdout_text(), quiet.stderr_text()), ("done\n".to_owned(), String::new()));
    let printed = with_claims(test_dir.dcrun("-v -n 1 true"), &shared).run().assert_status(0);
    printed.assert_stderr(&[
        "long.claim is not a valid CPU claim file; it is ignored",
        "is locked by another process",
    ]);
    assert_eq!(claim_count(&shared), 4, "nothing of theirs is touched, nothing of dcrun's is left");
    assert!(!test_dir.path("none").exists());
}

#[test]
fn unusable_claims_directory_is_reported_when_verbose() {
    let test_dir = TestDir::new();
    std::os::unix::fs::symlink("/", test_dir.path("dc-claims")).unwrap();
    let here = test_dir.path("");
    let quiet = with_claims(test_dir.dcrun("-n 1 true"), &here).run().assert_status(0);
    assert_eq!(quiet.stderr_text(), "");
    with_claims(test_dir.dcrun("-v -n 1 true"), &here)
        .run()
        .assert_status(0)
        .assert_stderr(&["cannot see which CPUs other dcruns of this host use"]);
}

#[test]
fn nested_dcrun_shares_cpus_with_its_parent() {
    let test_dir = TestDir::new();
    let shared = claims_dir(&test_dir);
    for bind in ["core", "none"] {
        let line = format!("-n 1 dcrun --bind {bind} -n 1 dcrun -n 1 true");
        let outer = with_claims(test_dir.dcrun(&line), &shared).run().assert_status(0);
        assert_eq!(outer.stderr_text(), "", "{bind}");
    }
    // Another dcrun sees the outer and inner job as one.
    let kernel = waiting_kernel(&test_dir);
    let family =
        with_claims(test_dir.dcrun("-n 1 -J outer dcrun -J inner -n 1").arg(&kernel), &shared).start();
    family.wait_for_stdout("up ");
    let all = allowed_cpus().len();
    let other = with_claims(test_dir.dcrun(&format!("-n {all} true")), &shared).run().assert_status(0);
    let other = other.assert_stderr(&[SHARING_WARNING, "(job outer)"]);
    assert!(!other.stderr_text().contains("inner"), "{other}");
    test_dir.write("go", "");
    family.finish().assert_status(0);
    assert_eq!(claim_count(&shared), 0, "nothing is left");
}

#[test]
fn nested_jobs_use_parent_rank_cores_and_own_variables() {
    let test_dir = TestDir::new();
    let shared = claims_dir(&test_dir);
    let all = allowed_cpus().len();
    let kernel = test_dir
        .write_script("tells", "echo $OUTER $DC_RANK $DC_NTASKS $DC_SUBTASKS_TOTAL $DC_CPUS $DC_SPOOL\n");
    let middle = test_dir.write_script(
        "middle",
        &format!(
            "echo outer $DC_RANK $DC_CPUS $DC_SPOOL\nOUTER=$DC_RANK exec dcrun -n 2 {}\n",
            kernel.display()
        ),
    );
    let outer = with_claims(test_dir.dcrun("-n 4").arg(&middle), &shared).run().assert_status(0);
    assert_eq!(outer.stderr_text(), "");
    let lines: Vec<Vec<String>> =
        outer.stdout_text().lines().map(|line| line.split(' ').map(str::to_owned).collect()).collect();
    let of_rank = |rank: &str| lines.iter().find(|line| line[0] == "outer" && line[1] == rank).unwrap();
    let inner: Vec<_> = lines.iter().filter(|line| line[0] != "outer").collect();
    assert_eq!(inner.len(), 8, "{outer}");
    for line in &inner {
        let [rank, _, ranks, total, cpus, spool] = &line[..] else { panic!("{line:?}") };
        let around = of_rank(rank);
        assert_eq!((&**ranks, &**total), ("2", "2"));
        assert_eq!(cpus, &around[2], "the cores of the rank around it");
        assert_ne!(spool, &around[3], "a directory of its own");
    }
    assert!(all == 1 || of_rank("0")[2] != of_rank("1")[2] || of_rank("0")[2] != of_rank("2")[2]);
    test_dir.assert_no_leftovers();
}

#[test]
fn killed_outer_dcrun_leaves_no_nested_jobs() {
    let test_dir = TestDir::new();
    let shared = claims_dir(&test_dir);
    let kernel = test_dir.write_script("waits", "echo up >> ups\nsleep 1000 & wait\n");
    let all = allowed_cpus().len().min(4);
    let middle = test_dir.write_script("middle", &format!("exec dcrun -n 1 {}\n", kernel.display()));
    let outer = with_claims(test_dir.dcrun(&format!("-n {all}")).arg(&middle), &shared).start();
    let ups = || std::fs::read_to_string(test_dir.path("ups")).unwrap_or_default().lines().count();
    until("all inner ranks", || (ups() == all).then_some(()));
    outer.kill();
    test_dir.assert_no_processes();
}

#[test]
fn ctrl_c_is_reported_once_by_the_outer_dcrun() {
    let test_dir = TestDir::new();
    let kernel = test_dir
        .write_script("waits", "echo up > ups\nwhile ! test -e go; do sleep 0.02; done\necho passed\n");
    let mut terminal = PtySession::start(&test_dir.dcrun("-n 1 -J outer dcrun -n 1").arg(&kernel));
    until("the inner rank", || test_dir.path("ups").exists().then_some(()));
    terminal.type_keys("\x03");
    terminal.wait_for_text("Ctrl-C");
    test_dir.write("go", "");
    terminal.wait_for_text("passed");
    assert_eq!(terminal.wait_for_exit(), 0, "the inner one has not heard of it");
    let screen = terminal.screen.text();
    assert_eq!(screen.matches("Ctrl-C").count(), 1, "{screen}");
}

/// Asserts that a dcrun started through the command `before` and a plain dcrun see each other's claims.
fn assert_claims_visible_from(before: &str, what: &str) {
    if !nix::unistd::geteuid().is_root() {
        dc_test_support::skip!("needs root: {what}");
        return;
    }
    let test_dir = TestDir::new();
    let shared = claims_dir(&test_dir);
    for dir in [test_dir.path(""), shared.clone(), test_dir.state_dir(), test_dir.path("home")] {
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o1777)).unwrap();
    }
    let tried = test_dir.command("sh").args("-c").arg(format!("exec {before} \"$@\"")).arg("sh");
    let tried = tried.arg(dc_integration::built_path("dcrun")).arg("--version").run();
    if tried.code() != 0 {
        dc_test_support::skip!("{what}: {}", tried.stderr_text());
        return;
    }
    let kernel = waiting_kernel(&test_dir);
    let all = allowed_cpus().len();
    let there = test_dir.command("sh").args("-c").arg(format!("exec {before} \"$@\"")).arg("sh");
    let there =
        there.arg(dc_integration::built_path("dcrun")).args(&format!("-n {all} -J there")).arg(&kernel);
    let there = with_claims(there, &shared).start();
    there.wait_for_stdout("up ");
    let here = with_claims(test_dir.dcrun(&format!("-n {all} true")), &shared).run().assert_status(0);
    here.assert_stderr_line(&["used by another dcrun as well", "(job there)"]);
    test_dir.write("go", "");
    there.finish().assert_status(0);
    assert_eq!(claim_count(&shared), 0, "nothing is left");
}

#[test]
fn another_users_dcrun_is_seen() {
    assert_claims_visible_from("setpriv --reuid 65534 --regid 65534 --clear-groups", "another user's dcrun");
}

#[test]
fn a_containers_dcrun_is_seen_where_the_directory_is_shared() {
    assert_claims_visible_from(
        "unshare --pid --fork --mount-proc --ipc --uts",
        "a dcrun in other namespaces",
    );
}
