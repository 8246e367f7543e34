//! A cluster of several users as root installs it: the daemons run as user `dc` without privileges, each job
//! runs as the user who submitted it, and no user can access another's.

mod containers;
mod enforce;
mod failures;
mod groups;
mod hooks;
mod protection;
mod scripts;
mod secrets;
mod set_up;
mod shared_directories;
mod site;
mod ssh;
mod submitter;
mod two_nodes;
mod visits;
mod x11;

use dc_integration::cluster::{field, rows};
use dc_integration::hosts::{HostOutput, HostProcess};
use dc_integration::until;
use dc_model::{Attempt, JobUuid, ResultMeta, SubtaskId};
use dc_net::{KeyFingerprint, KeyPair, TlsEndpoint};
use dc_node_client::client::{JobStreamClient, NodeDialTarget};
use dc_node_client::fetch::{FetchRetryTimeout, ResultFetchOutcome, ResultToFetch, fetch_results};
use dc_spool::result::ResultStore;
use dc_sys::files::OpenDir;
use site::MultiUserSite;
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

/// A script that prints the user, groups and privileges it runs with.
const PRINT_IDENTITY: &str = r"echo uid $(id -u) gid $(id -g) groups $(id -G)
sed -n 's/^\(Cap[A-Z][a-z]*\|NoNewPrivs\):[[:space:]]*/\1 /p' /proc/self/status";

const NO_CAPABILITIES: &str = "0000000000000000";

/// A script that logs its pid, and runs until the file `go` exists in the home directory.
const LONG_RUNNING_SCRIPT: &str =
    "echo $$ >~/pid; echo begins $DC_RANK; while ! test -e ~/go; do sleep 0.02; done; echo ends $DC_RANK";

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

impl MultiUserSite {
    fn dcrun(&self, user: &str, line: &str, script: &str) -> HostProcess {
        self.as_user(user, "dcrun").args(line).args("-- sh -c").arg(script).arg("sh").start()
    }

    fn run_job(&self, user: &str, line: &str, script: &str) -> HostOutput {
        self.dcrun(user, line, script).finish()
    }

    /// The process id of a user's rank, in the host.
    fn rank_pid(&self, user: &str) -> String {
        let path = self.host().outside_path(format!("/home/{user}/pid"));
        let whole = || fs::read_to_string(&path).ok()?.strip_suffix('\n').map(str::to_owned);
        until("a rank", whole)
    }

    fn is_alive(&self, pid: &str) -> bool {
        self.host().outside_path("/proc").join(pid).exists()
    }

    /// Lets a user's waiting jobs continue.
    fn release_jobs(&self, user: &str) {
        fs::write(self.host().outside_path(format!("/home/{user}/go")), "").unwrap();
    }
}

#[test]
fn recurring_jobs_and_notifications_run_as_their_user() {
    let Some(site) = MultiUserSite::start("recurring jobs of two users") else { return };
    let file = |name: &str| site.host().outside_path(format!("/home/ann/{name}"));
    let run = |user, program, words| site.as_user(user, program).args(words).start().finish();
    fs::write(file("table"), "#DC --notify 'id -u >>notified'\n@every 1s id -u >>ran\n").unwrap();
    run("ann", "dccron", "/home/ann/table").assert_status(0);
    for name in ["ran", "notified"] {
        let uid = until(name, || Some(fs::read_to_string(file(name)).ok()?.split_once('\n')?.0.to_owned()));
        assert_eq!(uid, "4201");
    }
    for words in ["-u ann -l", "-u ann -r"] {
        assert_eq!(run("bob", "dccron", words).assert_status(125).stdout, "");
    }
    run("ann", "dccron", "-r").assert_status(0);
    assert_eq!(run("bob", "dcacct", "-n").assert_status(0).stdout, "");
    assert_eq!(run("bob", "dcacct", "--by user -no user").assert_status(0).stdout, "ann\n");
}

#[test]
fn history_shows_usage_to_all_and_paths_to_the_owner() {
    let Some(site) = MultiUserSite::start("the history of another user's job") else { return };
    let run = |user, program, words| site.as_user(user, program).args(words).start().finish();
    run("ann", "dcbatch", "-W -D /home/ann -o /home/ann/secret/out --wrap true");
    fs::write(
        site.host().outside_path("/home/ann/io.sh"),
        "#!/bin/sh\ndd if=/dev/zero of=/dev/null bs=1M count=8\n",
    )
    .unwrap();
    run("ann", "dcbatch", "-W -o /dev/null /home/ann/io.sh").assert_status(0);
    for (user, sees_paths) in [("ann", true), ("root", true), ("bob", false)] {
        let report = run(user, "dcrun", "--report 1").assert_status(0).stdout;
        assert_eq!(
            (report.contains(": failed"), report.contains("secret")),
            (true, sees_paths),
            "{user}: {report}"
        );
        let report = run(user, "dcrun", "--report 2").assert_status(0).stdout;
        assert!(report.contains("8.0 MiB written"), "{user}: {report}");
    }
}

#[test]
fn each_job_runs_as_its_user_and_comes_home() {
    let Some(site) = MultiUserSite::start("jobs of two users") else { return };
    let both = [("ann", 4201, "4201 4300 4301"), ("bob", 4202, "4202 4300")];
    let running = both.map(|(user, ..)| site.dcrun(user, "-n 2", PRINT_IDENTITY));
    for ((user, id, groups), running) in both.into_iter().zip(running) {
        let ended = running.finish().assert_status(0);
        let who = format!("uid {id} gid {id} groups {groups}");
        assert_eq!(ended.stdout.lines().filter(|line| *line == who).count(), 2, "{user}: {}", ended.stdout);
        let rights: Vec<_> = ended.stdout.lines().filter(|line| !line.starts_with("uid")).collect();
        assert_eq!(rights.len(), 2 * 6, "{rights:?}");
        for line in rights {
            // Only the bounding set is not empty: with no_new_privs it grants nothing.
            let wanted = match line.split_once(' ').unwrap().0 {
                "NoNewPrivs" => "NoNewPrivs 1".to_owned(),
                "CapBnd" => continue,
                name => format!("{name} {NO_CAPABILITIES}"),
            };
            assert_eq!(line, wanted);
        }
        // dcrun merges the results, into a file owned by the user.
        let ended =
            site.run_job(user, "-n 3 --result stdout --merge concat:merged", "echo $DC_SUBTASK $(id -u)");
        let _ = ended.assert_status(0);
        let merged = fs::read_to_string(site.host().outside_path(format!("/home/{user}/merged"))).unwrap();
        assert_eq!(merged, (0..3).map(|subtask| format!("{subtask} {id}\n")).collect::<String>());
    }
    site.assert_clean_shutdown();
}

#[test]
fn multi_user_output_and_status_match_local_run() {
    let Some(site) = MultiUserSite::start("a user's commands with and without the cluster") else { return };
    for (line, script) in [
        ("-n 2", "echo out $DC_RANK; echo err $DC_RANK >&2"),
        ("-n 2 --keep-going", "exit $DC_RANK"),
        ("-n 1", "kill -9 $$"),
        ("-n 1 --restarts 1", "test $DC_ATTEMPT = 2 || kill -9 $$; echo again"),
        ("-n 1", "pwd; umask"),
        ("-n 1", "exec /nonexistent/kernel"),
    ] {
        let [there, here] =
            ["", "--local "].map(|local| site.run_job("ann", &format!("{local}{line}"), script));
        assert_eq!(there.code, here.code, "{line} {script}: {}", there.stderr);
        assert_eq!(sorted(&there.stdout), sorted(&here.stdout), "{line} {script}");
        // Only a local job has a directory that can be resumed.
        let printed = |text: &str| -> Vec<String> {
            let lines = sorted(text).into_iter().filter(|line| !line.contains("dcrun --resume"));
            lines.map(str::to_owned).collect()
        };
        assert_eq!(printed(&there.stderr), printed(&here.stderr), "{line} {script}");
    }
    site.assert_clean_shutdown();
}

#[test]
fn users_cannot_access_each_others_jobs() {
    let Some(site) = MultiUserSite::start("what a user may do to another's job") else { return };
    let attached = site.dcrun("ann", "-n 1", LONG_RUNNING_SCRIPT);
    let _ = attached.wait_for_stdout("begins 0");
    let id = site.as_user("ann", "dcqueue").args("-h -o id").run().assert_status(0).stdout.trim().to_owned();
    let job = until("ann's job", || site.job_dirs("node").pop());
    let rank = site.rank_pid("ann");

    // dcsched refuses bob.
    for (program, words, why) in [
        ("dccancel", id.clone(), "4202 may not stop this job"),
        ("dccancel", format!("-s USR1 {id}"), "4202 may not signal this job"),
        ("dcrun", format!("--attach {id}"), "4202 may not attach to this job"),
        ("dcctl", "drain n1 --reason no".to_owned(), "4202 may not drain, resume or forget nodes"),
    ] {
        let ended = site.as_user("bob", program).args(&words).run();
        assert!(ended.code != 0 && ended.stderr.contains(why), "{program} {words}: {ended:?}");
        assert!(!ended.stdout.contains("begins"), "{ended:?}");
    }
    // The operating system refuses bob too.
    for script in [
        format!("kill -9 {rank}"),
        format!("ls {}", job.display()),
        format!("cat {}/result/*", job.display()),
        format!("ls {}", MultiUserSite::jobs_dir("node").display()),
        "ls /var/lib/dc/node/starters".to_owned(),
        "ls /var/lib/dc/scheduler".to_owned(),
        "/usr/local/libexec/dc/dc-exec check".to_owned(),
    ] {
        let ended = site.as_user("bob", "sh").arg("-c").arg(&script).run();
        assert!(ended.code != 0, "{script}: {ended:?}");
        let why = ["Permission denied", "Operation not permitted", "not permitted"];
        assert!(why.iter().any(|why| ended.stderr.contains(why)), "{script}: {ended:?}");
    }
    // The node refuses bob too, if he bypasses the scheduler.
    let words = "--exact --nocapture two_users::asks_the_node_for_anothers_job";
    let uuid = job.file_name().unwrap();
    let asked = site.as_user("bob", "env").arg(format!("JOB={}", uuid.display())).arg("this-test");
    let asked = asked.args(words).run().assert_status(0);
    assert!(asked.stdout.contains("twice refused"), "{asked:?}");
    assert!(site.is_alive(&rank), "ann's rank");
    site.release_jobs("ann");
    // The attached command was not displaced.
    assert_eq!(attached.finish().assert_status(0).stdout, "begins 0\nends 0\n");
    site.assert_clean_shutdown();
}

/// Run as bob by the test above; does nothing otherwise.
#[test]
fn asks_the_node_for_anothers_job() {
    let Some(job) = std::env::var("JOB").ok().and_then(|job| JobUuid::parse(&job)) else { return };
    let node = match std::env::var("NODE_KEY") {
        Ok(key) => {
            let pair = KeyPair::read(".local/state/dc/client/key".as_ref()).unwrap();
            let (endpoint, key) = (TlsEndpoint::new(&pair).unwrap(), KeyFingerprint::parse(&key).unwrap());
            NodeDialTarget::Tls { to: site::NODE.parse().unwrap(), endpoint, key }
        }
        Err(_) => NodeDialTarget::Local("/var/lib/dc/node/peer.sock".into()),
    };
    let mut stream = JobStreamClient::dial(&node, job, None).unwrap();
    let streams = until("an answer", || stream.wait(Duration::from_secs(1)).err()).to_string();
    assert!(streams.contains("another user's"), "{streams}");

    let spool = tempfile::tempdir_in(".").unwrap();
    fs::create_dir(spool.path().join("result")).unwrap();
    let into = ResultStore::open(&OpenDir::open(spool.path()).unwrap(), job).unwrap();
    let meta = ResultMeta { len: 1, crc: 1 };
    let wanted = [ResultToFetch { node: 1, subtask: SubtaskId(0), attempt: Attempt(1), meta }];
    let patience = FetchRetryTimeout(Duration::from_secs(5));
    let mut outcomes = Vec::new();
    fetch_results(job, &wanted, &BTreeMap::from([(1, node)]), &into, patience, |_, outcome| {
        outcomes.push(outcome);
    })
    .unwrap();
    assert!(
        matches!(&outcomes[..], [ResultFetchOutcome::Lost(why)] if why.contains("another user")),
        "{outcomes:?}"
    );
    println!("twice refused");
}

/// Each user's key has the other user's name: only the recorded owner counts.
#[test]
fn key_authenticates_its_recorded_owner_everywhere() {
    let Some(site) = MultiUserSite::start_with_keys("keys that are called after others") else { return };
    let by_key = |user: &str, program: &str, words: &str| {
        let order = site.as_user(user, "env").arg(format!("DC_SCHED={}", site::BY_KEY)).arg(program);
        order.args(words)
    };
    for user in ["ann", "bob"] {
        fs::write(site.host().outside_path(format!("/home/{user}/data")), format!("of {user}\n")).unwrap();
        // Streams and broadcast files, then results.
        let script = "id -un; stat -c %U $DC_BCAST_DIR/data; cat $DC_BCAST_DIR/data";
        let ended = by_key(user, "dcrun", "-n 1 --bcast data -- sh -c").arg(script).run().assert_status(0);
        assert_eq!(ended.stdout, format!("{user}\n{user}\nof {user}\n"), "{}", ended.stderr);
        let _ =
            by_key(user, "dcrun", "-n 2 --result stdout --merge concat:merged id -un").run().assert_status(0);
        let merged = fs::read_to_string(site.host().outside_path(format!("/home/{user}/merged"))).unwrap();
        assert_eq!(merged, format!("{user}\n{user}\n"));
    }
    // Broadcast files are stored separately for each owner.
    let blobs = site.host().sh("ls /var/lib/dc/node/blobs").run().assert_status(0).stdout;
    let mut owners: Vec<_> = blobs.lines().filter_map(|name| name.split('-').next()).collect();
    owners.sort_unstable();
    assert_eq!(owners, ["4201", "4202"], "{blobs}");

    let attached = by_key("ann", "dcrun", "-n 1 -- sh -c").arg(LONG_RUNNING_SCRIPT).start();
    let _ = attached.wait_for_stdout("begins 0");
    let job = until("ann's job", || site.job_dirs("node").pop());
    let uuid = job.file_name().unwrap().to_str().unwrap().to_owned();
    let id = by_key("ann", "dcqueue", "-h -o id").run().assert_status(0).stdout.trim().to_owned();
    // At the scheduler's port, and directly at the node's.
    for (program, words, why) in [
        ("dcrun", format!("--attach {uuid}"), "4202 may not attach to this job"),
        ("dccancel", id, "4202 may not stop this job"),
    ] {
        let ended = by_key("bob", program, &words).run();
        assert!(ended.code != 0 && ended.stderr.contains(why), "{program}: {ended:?}");
    }
    let peers = site.as_user("dc", "dcsched").args("peers --json").run().assert_status(0).stdout;
    let key =
        rows(&peers, "").iter().find(|row| field(row, "role") == "node").map(|row| field(row, "fingerprint"));
    let words = format!("JOB={uuid} NODE_KEY={} this-test --exact --nocapture", key.unwrap());
    let asked = site.as_user("bob", "env").args(&words).arg("two_users::asks_the_node_for_anothers_job");
    let asked = asked.run().assert_status(0);
    assert!(asked.stdout.contains("twice refused"), "{asked:?}");
    site.release_jobs("ann");
    assert_eq!(attached.finish().assert_status(0).stdout, "begins 0\nends 0\n");
    site.assert_clean_shutdown();
}

#[test]
fn root_and_system_users_run_no_jobs() {
    let Some(site) = MultiUserSite::start("jobs of root and of system users") else { return };
    for (user, why) in
        [("root", "user 0 runs no jobs"), ("low", "user 500 runs no jobs: below uid_min, 1000")]
    {
        let ended = site.run_job(user, "-n 1", "id");
        assert!(
            ended.code == 125 && ended.stderr.contains(why) && ended.stdout.is_empty(),
            "{user}: {ended:?}"
        );
    }
    site.assert_clean_shutdown();
}

#[test]
fn dcd_is_killed_and_no_status_is_lost() {
    let Some(mut site) = MultiUserSite::start("a dcd that is killed under jobs of others") else { return };
    let running = [("ann", "exit 0"), ("bob", "exit 7")].map(|(user, end)| {
        let running = site.dcrun(user, "-n 1 --restarts 0", &format!("{LONG_RUNNING_SCRIPT}; {end}"));
        let _ = running.wait_for_stdout("begins 0");
        running
    });
    site.kill_dcd("node");
    // Bob's rank ends while no dcd runs, ann's after the restart.
    let rank = site.rank_pid("bob");
    site.release_jobs("bob");
    until("the end of bob's rank", || (!site.is_alive(&rank)).then_some(()));
    site.start_dcd("node");
    site.wait_for_nodes(1);
    site.release_jobs("ann");
    let [ann, bob] = running;
    let (ann, bob) = (ann.finish().assert_status(0), bob.finish().assert_status(7));
    assert_eq!((ann.stdout.as_str(), bob.stdout.as_str()), ("begins 0\nends 0\n", "begins 0\nends 0\n"));
    site.assert_clean_shutdown();
}

/// A user's broadcast files belong to that user on each node.
#[test]
fn broadcast_files_belong_to_the_job_user() {
    let Some(site) = MultiUserSite::start_two("files that are handed out to a user's jobs") else { return };
    let home = site.host().outside_path("/home/ann");
    fs::write(home.join("data"), "of ann\n").unwrap();
    fs::write(home.join("kernel"), "#!/bin/sh\nstat -c %U:%a $DC_BCAST_DIR/data\ncat $DC_BCAST_DIR/data\n")
        .unwrap();
    let _ =
        site.host().sh("chmod 755 /home/ann/kernel; chmod 600 /home/ann/data; chown ann: /home/ann/*").run();
    for node in ["n1", "n2"] {
        let line = format!("-n 1 -w {node} --bcast data --bcast kernel ./kernel");
        let ended = site.as_user("ann", "dcrun").args(&line).run().assert_status(0);
        assert_eq!(ended.stdout, "ann:500\nof ann\n", "{}", ended.stderr);
    }
    site.assert_clean_shutdown();
}

/// A node is lost with its disk: the other node resumes from its copy of the checkpoints.
#[test]
fn result_copy_is_delivered_to_its_user() {
    let Some(mut site) = MultiUserSite::start_two("copies of other users' results") else { return };
    let options =
        "-q --detach -n 1 -w n1 -e /dev/null --result=stdout --merge concat:/dev/null --merge concat:all";
    let id = site.dcrun("ann", options, "echo attempt $DC_ATTEMPT").finish().assert_status(0).stdout;
    let is_copied = || site.host().sh("ls /var/lib/dc/n2/copies/*/result/*.result").run().code == 0;
    until("a copy on the other node", || is_copied().then_some(()));
    let owner = site.host().sh("cat /var/lib/dc/n2/copies/*/owner").run().stdout;
    assert_eq!(owner, site.as_user("ann", "id").arg("-u").run().stdout);
    site.kill_dcd("n1");
    let merge = format!("dcrun --attach {} && cat all", id.trim());
    assert_eq!(site.as_user("ann", "sh").arg("-c").arg(merge).run().assert_status(0).stdout, "attempt 1\n");
    site.start_dcd("n1");
    site.wait_for_nodes(2);
    site.assert_clean_shutdown();
}

#[test]
fn job_resumes_elsewhere_from_lost_node_checkpoints() {
    let Some(mut site) = MultiUserSite::start_two("copies of other users' checkpoints") else { return };
    let script = "if step=$(dcspool restore); then echo goes on from $step; exit; fi; echo seven | dcspool save --step 7; \
                  echo $$ >~/pid; echo saved; exec sleep 1000";
    let running = site.dcrun("ann", "-n 1 -w n1,n2", script);
    let _ = running.wait_for_stdout("saved");
    let (lost, other) = if site.job_dirs("n1").is_empty() { ("n2", "n1") } else { ("n1", "n2") };
    let copies = site.host().outside_path(format!("/var/lib/dc/{other}/copies"));
    until("a copy on the other node", || {
        let job = fs::read_dir(&copies).ok()?.next()?.ok()?;
        let subtask = fs::read_dir(job.path().join("ckpt")).ok()?.next()?.ok()?;
        let mut names = fs::read_dir(subtask.path()).ok()?.flatten().map(|entry| entry.file_name());
        names.any(|name| !name.to_string_lossy().starts_with('.')).then_some(())
    });
    let rank = site.rank_pid("ann");
    site.kill_dcd(lost);
    let _ = site.host().sh(&format!("kill -9 {rank}")).run();
    let _ = site.host().kill_named("dc-starter");
    let _ = site.host().sh(&format!("rm -r /var/lib/dc/{lost}/jobs/*")).run().assert_status(0);
    let ended = running.finish().assert_status(0);
    assert_eq!(ended.stdout, "saved\ngoes on from seven\n", "{}\n{}", ended.stderr, site.daemon_logs());
    site.start_dcd(lost);
    site.wait_for_nodes(2);
    site.assert_clean_shutdown();
}
