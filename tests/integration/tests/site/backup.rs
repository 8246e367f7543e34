//! `dcsched backup` and `dcsched restore`, and state directories that were copied back.

use dc_integration::{OneHostCluster, built_path, until};
use nix::sys::signal::{Signal, kill};
use std::fs;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

/// Runs a shell command in the cluster's directory, which is also its TMPDIR. Returns status, stdout and stderr.
fn shell(cluster: &OneHostCluster, text: &str) -> (i32, String, String) {
    let path = format!("{}:/usr/bin:/bin", built_path("dcsched").parent().unwrap().display());
    let mut command = Command::new("timeout");
    command.args(["60", "sh", "-ec", text]).current_dir(cluster.path("")).env_clear().env("PATH", path);
    command.envs(
        [("HOME", ""), ("TMPDIR", ""), ("DC_CONFIG", "dc.toml")].map(|(name, it)| (name, cluster.path(it))),
    );
    let ended = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap().trim().to_owned();
    (ended.status.code().unwrap(), text(ended.stdout), text(ended.stderr))
}

#[track_caller]
fn shell_output(cluster: &OneHostCluster, text: &str) -> String {
    let (status, shell_output, err) = shell(cluster, text);
    assert_eq!(status, 0, "{text}: {err}");
    shell_output
}

/// Asserts that the command fails with one line containing `words`, and neither adds nor removes a file.
#[track_caller]
fn assert_refused(cluster: &OneHostCluster, text: &str, words: &str) {
    let before = shell_output(cluster, "find . | sort");
    let (status, _, err) = shell(cluster, text);
    assert!(status == 125 && err.contains(words) && err.lines().count() == 1, "{text}: {status} {err}");
    assert_eq!(shell_output(cluster, "find . | sort"), before, "{text}");
}

fn submit(cluster: &OneHostCluster, options: &str) -> u64 {
    shell_output(cluster, &format!("dcbatch --parsable {options}")).parse().unwrap()
}

fn number_after(text: &str, words: &str) -> u64 {
    let (_, rest) = text.split_once(words).unwrap_or_else(|| panic!("no {words:?} in {text}"));
    rest.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap()
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

fn wait_for_output(cluster: &OneHostCluster, text: &str, wanted: &str) {
    until(text, || (shell(cluster, text).1 == wanted).then_some(()));
}

fn wait_for_accounting_writes(cluster: &OneHostCluster, writes: &str) {
    wait_for_output(cluster, "dcsched dump --json scheduler | grep -c '\"type\":60'", writes);
}

fn lose_state(cluster: &mut OneHostCluster) {
    cluster.kill_dcsched();
    fs::remove_dir_all(cluster.path("scheduler")).unwrap();
}

#[test]
fn restored_cluster_repeats_no_job_number_of_a_task() {
    let mut cluster = OneHostCluster::start();
    let array = "-W -a 1-3 --wrap 'echo $SLURM_JOB_ID >>numbers'";
    shell_output(&cluster, "dcsched backup saved");
    submit(&cluster, array);
    lose_state(&mut cluster);
    shell_output(&cluster, "dcsched restore saved");
    cluster.start_dcsched();
    submit(&cluster, array);
    assert_eq!(shell_output(&cluster, "sort -u numbers | wc -l"), "6");
}

#[test]
fn restored_cluster_repeats_neither_work_nor_job_ids() {
    let mut cluster = OneHostCluster::start();
    submit(&cluster, "-W --wrap true");
    wait_for_accounting_writes(&cluster, "1");
    submit(&cluster, "--wrap 'echo $DC_ATTEMPT >>ledger; until [ -e go ]; do sleep 0.05; done'");
    submit(&cluster, "-d afterok:2 --wrap 'echo next >>ledger'");
    wait_for_output(&cluster, "cat ledger", "1");
    let taken_s = now_s();
    shell_output(&cluster, "dcsched backup saved; touch go");
    wait_for_output(&cluster, "dcqueue -h", "");
    // The nodes keep the directory of this job, which the backup does not know, for a resume.
    let kernel = "echo $DC_SPOOL >spool; echo state | dcspool save --step 1; exit 3";
    assert_eq!(shell(&cluster, &format!("dcrun -n 1 --restarts 0 sh -c '{kernel}'")).0, 3);

    let (mut last_job, mut last_epoch) = (4, taken_s);
    for restore in ["dcsched restore saved", "cat saved | dcsched restore -"] {
        let ledger = shell_output(&cluster, "cat ledger");
        lose_state(&mut cluster);
        let report = shell_output(&cluster, restore);
        let (age_s, epoch) = (number_after(&report, "as it was "), number_after(&report, "epoch "));
        assert!((1..=now_s() - taken_s).contains(&age_s) && epoch > last_epoch, "{report}");
        cluster.start_dcsched();
        assert_eq!(number_after(&cluster.dcsched_log(), "epoch="), epoch + 1);
        wait_for_output(&cluster, "dcinfo -h -o state", "up\nup");
        let job = submit(&cluster, "-W --wrap true");
        assert!(job == 3 + 1_000_000 + 100 * age_s + 1 && job > last_job, "{job}: {report}");
        assert_eq!(shell_output(&cluster, "dcacct -bnP -j 1"), "1|completed|0:0");
        assert_eq!(shell_output(&cluster, "dcqueue -h -j 2,3 | grep -c held"), "2");
        assert_eq!(shell_output(&cluster, "test -d \"$(cat spool)\"; cat ledger"), ledger);
        shell_output(&cluster, "dcctl release 2 3");
        wait_for_output(&cluster, "dcqueue -h", "");
        assert_eq!(shell_output(&cluster, "cat ledger"), format!("{ledger}\n{}\nnext", 1 + 1000 + age_s + 1));
        (last_job, last_epoch) = (job, epoch);
    }
}

#[test]
fn restore_holds_jobs_that_may_not_be_requeued() {
    let mut cluster = OneHostCluster::start();
    let script = "--wrap 'echo ran >>ledger; until [ -e go ]; do sleep 0.05; done'";
    submit(&cluster, &format!("--no-requeue {script}"));
    submit(&cluster, &format!("--no-requeue -a 1 {script}"));
    submit(&cluster, "-d afterok:1:2 --wrap 'echo next >>ledger'");
    wait_for_output(&cluster, "cat ledger", "ran\nran");
    shell_output(&cluster, "dcsched backup saved; touch go");
    wait_for_output(&cluster, "dcqueue -h", "");
    lose_state(&mut cluster);
    shell_output(&cluster, "rm ledger; dcsched restore saved");
    cluster.start_dcsched();
    wait_for_output(&cluster, "dcinfo -h -o state", "up\nup");
    submit(&cluster, "-W -N 2 --exclusive --wrap true");
    assert_eq!(shell_output(&cluster, "test ! -e ledger && dcqueue -h -j 1,2,3 | grep -c held"), "3");
    shell_output(&cluster, "dcctl release 1 2 3");
    wait_for_output(&cluster, "dcqueue -h; cat ledger", "ran\nran\nnext");
}

#[test]
fn restore_recovers_the_accounts_of_commands() {
    let mut cluster = OneHostCluster::without_nodes();
    shell_output(
        &cluster,
        "dcctl add qos long; dcctl add account sea cores=4 qos+=long; dcctl add user $(id -un) account=sea",
    );
    let before = shell_output(&cluster, "dcctl accounts; dcsched backup saved >/dev/null");
    assert!(before.contains("GrpTRES=cpu=4:QOS='+long,+normal'"), "{before}");
    lose_state(&mut cluster);
    shell_output(&cluster, "dcsched restore saved");
    cluster.start_dcsched();
    assert_eq!(shell_output(&cluster, "dcctl accounts"), before);
}

#[test]
fn restore_recovers_keys_and_config_but_not_tokens() {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.kill_dcsched();
    shell_output(
        &cluster,
        "dcsched init --nodes n1; dcsched token; install -m 644 /dev/null saved; dcsched backup saved",
    );
    assert_eq!(
        shell_output(&cluster, "echo $(stat -c %a saved; tar tf saved)"),
        "600 dc-backup.json cluster journal.000001 running snapshot.000001 peers key tokens nodes/n1/key client/key dc.toml checksum"
    );
    let said = shell_output(
        &cluster,
        "mv scheduler old; cp dc.toml old; echo >>dc.toml; dcsched restore saved 2>&1",
    );
    assert!(said.contains("revoked") && said.contains("another dc.toml"), "{said}");
    shell_output(&cluster, "for it in key peers nodes/n1/key client/key; do cmp old/$it scheduler/$it; done");
    shell_output(&cluster, "cmp old/dc.toml scheduler/dc.toml.restored; test ! -e scheduler/tokens");
    assert_eq!(shell_output(&cluster, "find scheduler -perm /077 -o -name '.tmp*'"), "");
    shell_output(
        &cluster,
        "test -e old/tokens; dcsched restore --in-place --state old; test ! -e old/tokens",
    );
}

#[test]
fn files_outside_the_state_directory_are_kept_or_put_back() {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.kill_dcsched();
    cluster.configure("books = \"books\"\nkey = \"keys/key\"\npeers = \"keys/peers\"");
    shell_output(&cluster, "dcsched init");
    cluster.start_dcsched();
    shell_output(&cluster, "dccancel $(dcbatch --parsable --wrap true)");
    wait_for_accounting_writes(&cluster, "1");
    shell_output(&cluster, "dcsched backup - >saved; dccancel $(dcbatch --parsable --wrap true)");
    wait_for_accounting_writes(&cluster, "2");
    lose_state(&mut cluster);
    shell_output(&cluster, "mv keys old; dcsched init keys");
    assert_refused(&cluster, "dcsched restore saved", "keys/peers belongs to cluster");
    let said = shell_output(
        &cluster,
        "rm -r keys; dcsched restore --skip-jobs 10 --skip-attempts 5 saved 2>&1; cmp old/key keys/key",
    );
    assert!(said.contains("books exists, and is kept") && said.contains("; 5 attempt"), "{said}");
    cluster.start_dcsched();
    assert_eq!(submit(&cluster, "--wrap true"), 13);
    assert_eq!(shell_output(&cluster, "dcacct -nP -j 1,2 --format=state"), "cancelled\ncancelled");
}

#[test]
fn cron_runs_since_the_backup_are_skipped() {
    let mut cluster = OneHostCluster::without_nodes();
    // The only multiple of this period in the next decades is a moment after the scheduler's end.
    let due_s = until("a table that was not due yet", || {
        let due_s = now_s() + 3;
        shell_output(
            &cluster,
            &format!("echo '@every {due_s}s true {due_s}' | dccron -; dcsched backup saved"),
        );
        (now_s() < due_s).then_some(due_s)
    });
    lose_state(&mut cluster);
    until("the time of the run", || (now_s() >= due_s).then_some(()));
    shell_output(&cluster, "dcsched restore saved");
    cluster.start_dcsched();
    assert_eq!(shell_output(&cluster, "dcqueue --cron -h -o note"), "skipped: the scheduler was restored");
}

#[test]
fn a_failed_backup_or_restore_leaves_nothing() {
    let mut cluster = OneHostCluster::without_nodes();
    shell_output(&cluster, "dccancel $(dcbatch --parsable --wrap true)");
    wait_for_accounting_writes(&cluster, "1");
    shell_output(&cluster, "dcsched backup saved");
    let good = fs::read(cluster.path("saved")).unwrap();
    // Writes fail in the journal's copy, in the accounting database's copy, and at the archive's end.
    for (blocks, words) in [(1, "too large"), (16, "TMPDIR"), (good.len() / 512 - 1, "too large")] {
        assert_refused(&cluster, &format!("ulimit -f {blocks}; dcsched backup saved"), words);
    }
    assert!(fs::read(cluster.path("saved")).unwrap() == good);
    assert_refused(&cluster, "dcsched backup - >/dev/full", "No space left");
    assert_refused(&cluster, "dcsched backup scheduler/cluster", "in the state directory");
    assert_refused(&cluster, "dcsched backup --state none new", "not a state directory");
    assert_refused(&cluster, "dcsched restore saved", "still answers");
    assert_refused(&cluster, "dcsched restore --in-place --state scheduler", "in use");
    cluster.kill_dcsched();
    assert_refused(&cluster, "dcsched restore saved", "not empty");
    assert_refused(&cluster, "ulimit -f 0; dcsched restore --in-place", "too large");
    shell_output(&cluster, "dd if=/dev/zero of=scheduler/books.sqlite bs=4096 seek=2 count=1 conv=notrunc");
    assert_refused(&cluster, "dcsched backup new", "books");
    assert_refused(&cluster, "dcsched restore --in-place", "books");

    shell_output(&cluster, "rm -r scheduler");
    let mut changed = good.clone();
    changed[good.len() / 2] ^= 1;
    for bad in [&changed, &good[..good.len() / 2], &good[..good.len() - 1]] {
        fs::write(cluster.path("bad"), bad).unwrap();
        assert_refused(&cluster, "dcsched restore --state new/state bad", "bad: it is damaged or truncated");
    }
    assert_refused(&cluster, "dcsched restore dc.toml", "not a backup");
    assert_refused(&cluster, "dcsched restore -", "standard input: it is not a backup");
    assert_refused(&cluster, "ulimit -f 16; dcsched restore saved", "too large");
    let other_host = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    cluster.configure(&format!("listen = \"{}\"", other_host.local_addr().unwrap()));
    assert_refused(&cluster, "dcsched restore saved", "still answers at 127.0.0.1");
    cluster.configure("");
}

#[test]
fn stale_state_copy_is_refused_until_repaired() {
    let mut cluster = OneHostCluster::without_nodes();
    submit(&cluster, "--wrap true");
    shell_output(&cluster, "cp -a scheduler copy; dcsched backup saved");
    assert_eq!(submit(&cluster, "--wrap true"), 2);
    lose_state(&mut cluster);
    for put_back in [
        "mkdir -m 700 scheduler; tar -C scheduler -xf saved; touch scheduler/lock",
        "rm -r scheduler; mv copy scheduler",
    ] {
        shell_output(&cluster, put_back);
        assert_refused(&cluster, "dcsched", "run dcsched restore --in-place");
    }
    let report =
        shell_output(&cluster, "touch -d '1 hour ago' scheduler/journal.*; dcsched restore --in-place");
    let age_s = number_after(&report, "as it was ");
    assert!((3600..3700).contains(&age_s), "{report}");
    cluster.start_dcsched();
    assert!(shell_output(&cluster, "dcqueue -h -j 1").contains("held"));
    assert_eq!(submit(&cluster, "--wrap true"), 1 + 1_000_000 + 100 * age_s + 1);
}

#[test]
fn state_dir_moved_after_clean_stop_opens() {
    let mut cluster = OneHostCluster::without_nodes();
    submit(&cluster, "--wrap true");
    kill(cluster.pids()[0], Signal::SIGTERM).unwrap();
    shell_output(&cluster, "flock scheduler/lock cp -a scheduler moved");
    lose_state(&mut cluster);
    shell_output(&cluster, "mv moved scheduler");
    cluster.start_dcsched();
    assert_eq!(submit(&cluster, "--wrap true"), 2);
}

#[test]
fn stale_state_detected_by_nodes_is_repaired_in_place() {
    let mut cluster = OneHostCluster::start();
    kill(cluster.pids()[0], Signal::SIGTERM).unwrap();
    shell_output(&cluster, "flock scheduler/lock cp -a scheduler copy");
    cluster.kill_dcsched();
    cluster.start_dcsched();
    wait_for_output(&cluster, "dcinfo -h -o state", "up\nup");
    assert_eq!(submit(&cluster, "-W -N 2 --wrap true"), 1);
    lose_state(&mut cluster);
    shell_output(&cluster, "mv copy scheduler");
    cluster.spawn("dcsched", &[]);
    until("the remedy", || cluster.dcsched_log().contains("dcsched restore --in-place").then_some(()));
    cluster.kill_dcsched();
    shell_output(&cluster, "dcsched restore --in-place --skip-jobs 10");
    cluster.start_dcsched();
    wait_for_output(&cluster, "dcinfo -h -o state", "up\nup");
    assert_eq!(submit(&cluster, "-W -N 2 --wrap true"), 11);
}
