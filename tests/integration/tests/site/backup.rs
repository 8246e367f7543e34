//! `dcsched backup` and `dcsched restore`, and state directories that were copied back.

#![allow(clippy::unwrap_used)] // A test: what cannot be unwrapped fails it.

use dc_integration::{Small, built, until};
use nix::sys::signal::{Signal, kill};
use std::fs;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

/// Runs a shell command in the cluster's directory, which is also its TMPDIR. Returns status, stdout and stderr.
fn shell(small: &Small, text: &str) -> (i32, String, String) {
    let path = format!("{}:/usr/bin:/bin", built("dcsched").parent().unwrap().display());
    let mut command = Command::new("timeout");
    command.args(["60", "sh", "-ec", text]).current_dir(small.path("")).env_clear().env("PATH", path);
    command.envs(
        [("HOME", ""), ("TMPDIR", ""), ("DC_CONFIG", "dc.toml")].map(|(name, it)| (name, small.path(it))),
    );
    let ended = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap().trim().to_owned();
    (ended.status.code().unwrap(), text(ended.stdout), text(ended.stderr))
}

#[track_caller]
fn out(small: &Small, text: &str) -> String {
    let (status, out, err) = shell(small, text);
    assert_eq!(status, 0, "{text}: {err}");
    out
}

/// Asserts that the command fails with one line containing `words`, and neither adds nor removes a file.
#[track_caller]
fn refused(small: &Small, text: &str, words: &str) {
    let before = out(small, "find . | sort");
    let (status, _, err) = shell(small, text);
    assert!(status == 125 && err.contains(words) && err.lines().count() == 1, "{text}: {status} {err}");
    assert_eq!(out(small, "find . | sort"), before, "{text}");
}

fn submit(small: &Small, options: &str) -> u64 {
    out(small, &format!("dcbatch --parsable {options}")).parse().unwrap()
}

fn number_after(text: &str, words: &str) -> u64 {
    let (_, rest) = text.split_once(words).unwrap_or_else(|| panic!("no {words:?} in {text}"));
    rest.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap()
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

fn until_printed(small: &Small, text: &str, wanted: &str) {
    until(text, || (shell(small, text).1 == wanted).then_some(()));
}

fn until_booked(small: &Small, writes: &str) {
    until_printed(small, "dcsched dump --json scheduler | grep -c '\"type\":60'", writes);
}

fn lose_state(small: &mut Small) {
    small.kill_dcsched();
    fs::remove_dir_all(small.path("scheduler")).unwrap();
}

#[test]
fn a_restored_cluster_repeats_neither_work_nor_numbers() {
    let mut small = Small::start();
    submit(&small, "-W --wrap true");
    until_booked(&small, "1");
    submit(&small, "--wrap 'echo $DC_ATTEMPT >>ledger; until [ -e go ]; do sleep 0.05; done'");
    submit(&small, "-d afterok:2 --wrap 'echo next >>ledger'");
    until_printed(&small, "cat ledger", "1");
    let taken_s = now_s();
    out(&small, "dcsched backup saved; touch go");
    until_printed(&small, "dcqueue -h", "");
    // The nodes keep the directory of this job, which the backup does not know, for a resume.
    let kernel = "echo $DC_SPOOL >spool; echo state | dcspool save --step 1; exit 3";
    assert_eq!(shell(&small, &format!("dcrun -n 1 --restarts 0 sh -c '{kernel}'")).0, 3);

    let (mut last_job, mut last_epoch) = (4, taken_s);
    for restore in ["dcsched restore saved", "cat saved | dcsched restore -"] {
        let ledger = out(&small, "cat ledger");
        lose_state(&mut small);
        let report = out(&small, restore);
        let (age_s, epoch) = (number_after(&report, "as it was "), number_after(&report, "epoch "));
        assert!((1..=now_s() - taken_s).contains(&age_s) && epoch > last_epoch, "{report}");
        small.start_dcsched();
        assert_eq!(number_after(&small.log(), "epoch="), epoch + 1);
        until_printed(&small, "dcinfo -h -o state", "up\nup");
        let job = submit(&small, "-W --wrap true");
        assert!(job == 3 + 1_000_000 + 100 * age_s + 1 && job > last_job, "{job}: {report}");
        assert_eq!(out(&small, "dcacct -bnP -j 1"), "1|completed|0:0");
        assert_eq!(out(&small, "dcqueue -h -j 2,3 | grep -c held"), "2");
        assert_eq!(out(&small, "test -d \"$(cat spool)\"; cat ledger"), ledger);
        out(&small, "dcctl release 2 3");
        until_printed(&small, "dcqueue -h", "");
        assert_eq!(out(&small, "cat ledger"), format!("{ledger}\n{}\nnext", 1 + 1000 + age_s + 1));
        (last_job, last_epoch) = (job, epoch);
    }
}

#[test]
fn keys_and_configuration_return_and_tokens_do_not() {
    let mut small = Small::without_nodes();
    small.kill_dcsched();
    out(
        &small,
        "dcsched init --nodes n1; dcsched token; install -m 644 /dev/null saved; dcsched backup saved",
    );
    assert_eq!(
        out(&small, "echo $(stat -c %a saved; tar tf saved)"),
        "600 dc-backup.json cluster journal.000001 running snapshot.000001 peers key tokens nodes/n1/key client/key dc.toml checksum"
    );
    let said = out(&small, "mv scheduler old; cp dc.toml old; echo >>dc.toml; dcsched restore saved 2>&1");
    assert!(said.contains("revoked") && said.contains("another dc.toml"), "{said}");
    out(&small, "for it in key peers nodes/n1/key client/key; do cmp old/$it scheduler/$it; done");
    out(&small, "cmp old/dc.toml scheduler/dc.toml.restored; test ! -e scheduler/tokens");
    assert_eq!(out(&small, "find scheduler -perm /077 -o -name '.tmp*'"), "");
    out(&small, "test -e old/tokens; dcsched restore --in-place --state old; test ! -e old/tokens");
}

#[test]
fn files_outside_the_state_directory_are_kept_or_put_back() {
    let mut small = Small::without_nodes();
    small.kill_dcsched();
    small.configure("books = \"books\"\nkey = \"keys/key\"\npeers = \"keys/peers\"");
    out(&small, "dcsched init");
    small.start_dcsched();
    out(&small, "dccancel $(dcbatch --parsable --wrap true)");
    until_booked(&small, "1");
    out(&small, "dcsched backup - >saved; dccancel $(dcbatch --parsable --wrap true)");
    until_booked(&small, "2");
    lose_state(&mut small);
    out(&small, "mv keys old; dcsched init keys");
    refused(&small, "dcsched restore saved", "keys/peers belongs to cluster");
    let said = out(
        &small,
        "rm -r keys; dcsched restore --skip-jobs 10 --skip-attempts 5 saved 2>&1; cmp old/key keys/key",
    );
    assert!(said.contains("books exists, and is kept") && said.contains("; 5 attempt"), "{said}");
    small.start_dcsched();
    assert_eq!(submit(&small, "--wrap true"), 13);
    assert_eq!(out(&small, "dcacct -nP -j 1,2 --format=state"), "cancelled\ncancelled");
}

#[test]
fn cron_runs_since_the_backup_are_skipped() {
    let mut small = Small::without_nodes();
    // The only multiple of this period in the next decades is a moment after the scheduler's end.
    let due_s = until("a table that was not due yet", || {
        let due_s = now_s() + 3;
        out(&small, &format!("echo '@every {due_s}s true {due_s}' | dccron -; dcsched backup saved"));
        (now_s() < due_s).then_some(due_s)
    });
    lose_state(&mut small);
    until("the time of the run", || (now_s() >= due_s).then_some(()));
    out(&small, "dcsched restore saved");
    small.start_dcsched();
    assert_eq!(out(&small, "dcqueue --cron -h -o note"), "skipped: the scheduler was restored");
}

#[test]
fn a_failed_backup_or_restore_leaves_nothing() {
    let mut small = Small::without_nodes();
    out(&small, "dccancel $(dcbatch --parsable --wrap true)");
    until_booked(&small, "1");
    out(&small, "dcsched backup saved");
    let good = fs::read(small.path("saved")).unwrap();
    // Writes fail in the journal's copy, in the accounting database's copy, and at the archive's end.
    for (blocks, words) in [(1, "too large"), (16, "TMPDIR"), (good.len() / 512 - 1, "too large")] {
        refused(&small, &format!("ulimit -f {blocks}; dcsched backup saved"), words);
    }
    assert!(fs::read(small.path("saved")).unwrap() == good);
    refused(&small, "dcsched backup - >/dev/full", "No space left");
    refused(&small, "dcsched backup scheduler/cluster", "in the state directory");
    refused(&small, "dcsched backup --state none new", "not a state directory");
    refused(&small, "dcsched restore saved", "still answers");
    refused(&small, "dcsched restore --in-place --state scheduler", "in use");
    small.kill_dcsched();
    refused(&small, "dcsched restore saved", "not empty");
    refused(&small, "ulimit -f 0; dcsched restore --in-place", "too large");
    out(&small, "dd if=/dev/zero of=scheduler/books.sqlite bs=4096 seek=2 count=1 conv=notrunc");
    refused(&small, "dcsched backup new", "books");
    refused(&small, "dcsched restore --in-place", "books");

    out(&small, "rm -r scheduler");
    let mut changed = good.clone();
    changed[good.len() / 2] ^= 1;
    for bad in [&changed, &good[..good.len() / 2], &good[..good.len() - 1]] {
        fs::write(small.path("bad"), bad).unwrap();
        refused(&small, "dcsched restore --state new/state bad", "bad: it is damaged or truncated");
    }
    refused(&small, "dcsched restore dc.toml", "not a backup");
    refused(&small, "dcsched restore -", "standard input: it is not a backup");
    refused(&small, "ulimit -f 16; dcsched restore saved", "too large");
    let other_host = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    small.configure(&format!("listen = \"{}\"", other_host.local_addr().unwrap()));
    refused(&small, "dcsched restore saved", "still answers at 127.0.0.1");
    small.configure("");
}

#[test]
fn a_directory_that_was_copied_back_is_refused_until_it_is_repaired() {
    let mut small = Small::without_nodes();
    submit(&small, "--wrap true");
    out(&small, "cp -a scheduler copy; dcsched backup saved");
    assert_eq!(submit(&small, "--wrap true"), 2);
    lose_state(&mut small);
    for put_back in [
        "mkdir -m 700 scheduler; tar -C scheduler -xf saved; touch scheduler/lock",
        "rm -r scheduler; mv copy scheduler",
    ] {
        out(&small, put_back);
        refused(&small, "dcsched", "run dcsched restore --in-place");
    }
    let report = out(&small, "touch -d '1 hour ago' scheduler/journal.*; dcsched restore --in-place");
    let age_s = number_after(&report, "as it was ");
    assert!((3600..3700).contains(&age_s), "{report}");
    small.start_dcsched();
    assert!(out(&small, "dcqueue -h -j 1").contains("held"));
    assert_eq!(submit(&small, "--wrap true"), 1 + 1_000_000 + 100 * age_s + 1);
}

#[test]
fn a_directory_that_was_moved_after_a_clean_stop_opens() {
    let mut small = Small::without_nodes();
    submit(&small, "--wrap true");
    kill(small.pids()[0], Signal::SIGTERM).unwrap();
    out(&small, "flock scheduler/lock cp -a scheduler moved");
    lose_state(&mut small);
    out(&small, "mv moved scheduler");
    small.start_dcsched();
    assert_eq!(submit(&small, "--wrap true"), 2);
}

#[test]
fn a_copy_that_only_nodes_notice_is_repaired_in_place() {
    let mut small = Small::start();
    kill(small.pids()[0], Signal::SIGTERM).unwrap();
    out(&small, "flock scheduler/lock cp -a scheduler copy");
    small.kill_dcsched();
    small.start_dcsched();
    until_printed(&small, "dcinfo -h -o state", "up\nup");
    assert_eq!(submit(&small, "-W -N 2 --wrap true"), 1);
    lose_state(&mut small);
    out(&small, "mv copy scheduler");
    small.spawn("dcsched", &[]);
    until("the remedy", || small.log().contains("dcsched restore --in-place").then_some(()));
    small.kill_dcsched();
    out(&small, "dcsched restore --in-place --skip-jobs 10");
    small.start_dcsched();
    until_printed(&small, "dcinfo -h -o state", "up\nup");
    assert_eq!(submit(&small, "-W -N 2 --wrap true"), 11);
}
