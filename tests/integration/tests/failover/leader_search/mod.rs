//! Nodes and commands find the scheduler among several addresses. Except in `with_etcd`, a second dcsched is started by
//! hand on the first one's state.

mod with_etcd;

use dc_integration::cluster::{ClusterSpec, LedgerJob, TestCluster};
use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::{built_path, until};
use dc_model::cluster::client::FROM_CLIENT_KINDS;
use dc_net::{
    FrameSender, LinkConn, LinkSession, LocalListener, LocalSocketPolicy, NotLeaderReason, StreamSocket,
};
use dc_test_support::process;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::Signal;
use std::fs;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Stdio};

const LIST: &str = "address = [\"n1:7100\", \"n2:7100\"]";

#[test]
fn nodes_and_commands_leave_a_frozen_scheduler_for_its_successor() {
    let plan = ClusterSpec { first_node: 2, ..ClusterSpec::new(3, 6).lease_ms(60_000) };
    let Some(mut cluster) = TestCluster::start("the search for a leader", plan) else { return };
    let config = fs::read_to_string(cluster.config_path()).unwrap().replace("address = \"n1:7100\"", LIST);
    fs::write(cluster.config_path(), config).unwrap();
    cluster.restart_dcd(2);
    cluster.dcd(2).wait_for_stderr("registered");

    // The script has no key but its job's, and knows only the first address.
    let shared = cluster.net.shared_dir();
    let wait = "touch began; until [ -e go ]; do sleep 0.05; done; echo first";
    let script = format!(
        "#!/bin/sh\nexport XDG_STATE_HOME=/nonexistent\n./srun sh -c '{wait}' && ./srun echo second\n"
    );
    fs::write(shared.join("script"), script).unwrap();
    std::os::unix::fs::symlink(built_path("dcrun"), shared.join("srun")).unwrap();
    let _ = cluster
        .command(1, "dcbatch")
        .env("DC_SCHED", "n1:7100")
        .args("-o steps script")
        .run()
        .assert_status(0);
    until("the first step", || shared.join("began").exists().then_some(()));
    // This script asks for its key while there is no leader.
    let late =
        "touch waits; until [ -e frozen ]; do sleep 0.05; done; XDG_STATE_HOME=/nonexistent ./srun echo late";
    let _ = cluster.command(1, "dcbatch").args("-o late --wrap").arg(late).run().assert_status(0);
    until("the second script", || shared.join("waits").exists().then_some(()));
    let interrupted = cluster
        .command(1, "dcrun")
        .args("-n 1 -J interrupted sh -c")
        .arg("echo runs; exec sleep 600")
        .start();
    interrupted.wait_for_stdout("runs");
    let job = LedgerJob::new("attached", 2, 1000);
    let dcrun = job.start(&cluster, 0, "-n 2");
    let ranks = || Some(cluster.host(2).processes_named("ledger")).filter(|ranks| ranks.len() == 2);
    let ranks = until("two ranks", ranks);
    ranks.iter().for_each(|rank| assert!(process::signal(rank.pid, Signal::SIGSTOP)));

    // Its port and its socket still accept connections.
    let first = cluster.dcsched_pid();
    assert!(process::signal(first, Signal::SIGSTOP));
    fs::write(shared.join("frozen"), "").unwrap();
    interrupted.signal(Signal::SIGINT);
    let typed =
        [0, 1].map(|host| cluster.command(host, "dcbatch").args("-J typed -o /dev/null --wrap true").start());
    let [from, to] = [0, 1]
        .map(|host| cluster.host(host).outside_path(cluster.host(host).private_dir().join("scheduler")));
    assert!(std::process::Command::new("cp").arg("-a").args([&from, &to]).status().unwrap().success());
    // The copy is complete, since the first scheduler is frozen.
    fs::remove_file(to.join("running")).unwrap();
    let second = cluster.command(1, "dcsched").start();
    second.wait_for_stderr(" runs");
    typed.into_iter().for_each(|dcbatch| drop(dcbatch.finish().assert_status(0)));
    cluster.dcd(2).wait_for_stderr("n1:7100 does not answer, and n2:7100 leads");
    cluster.wait_until_up(&[2]);
    ranks.iter().for_each(|rank| assert!(process::signal(rank.pid, Signal::SIGCONT), "a rank has gone"));
    fs::write(shared.join("go"), "").unwrap();
    job.assert_completes(&cluster, dcrun);
    let _ = interrupted.finish().assert_status(130);
    let unfinished = cluster.wait_for_all_jobs(6, dc_integration::DEADLINE);
    assert_eq!(unfinished.iter().map(|job| &job["name"]).collect::<Vec<_>>(), ["interrupted"]);
    assert_eq!(fs::read_to_string(shared.join("steps")).unwrap(), "first\nsecond\n");
    assert_eq!(fs::read_to_string(shared.join("late")).unwrap(), "late\n");
    let typed = cluster.command(0, "dcqueue").args("-a -h -n typed").run().assert_status(0).stdout;
    assert_eq!(typed.lines().count(), 2, "{typed}");

    // A join with a list, of which the first address is still frozen.
    let token = cluster.command(1, "dcsched").args("token --role client").run().assert_status(0).stdout;
    let join = cluster.command(2, "dcd").env("XDG_STATE_HOME", cluster.host(2).private_dir().join("other"));
    let _ = join
        .args("join --client --name other --scheduler n1:7100,n2:7100")
        .arg(token.trim())
        .run()
        .assert_status(0);

    second.kill();
    assert!(process::signal(first, Signal::SIGCONT));
    cluster.dcd(2).wait_for_stderr("n1:7100: its epoch is 1, and epoch 2 was seen already");
}

/// Starts a command whose first scheduler accepts the request containing `word`, but whose reply is lost. The command
/// has a second address, where nothing listens until [`take_over`].
fn with_lost_answer(cluster: &OneHostCluster, name: &str, args: &[&str], word: &str) -> (Child, UnixStream) {
    let [first, second] = ["first", "second"].map(|name| cluster.path(name));
    [&first, &second].into_iter().for_each(|path| drop(fs::remove_file(path)));
    let listener = UnixListener::bind(&first).unwrap();
    let mut command = cluster.command(name, args);
    command.env("DC_SCHED", format!("{},{}", first.display(), second.display()));
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let ends = [listener.accept().unwrap().0, UnixStream::connect(cluster.path("socket")).unwrap()];
    let (mut bytes, mut has_asked) = (vec![0; 1 << 16], false);
    loop {
        let mut fds = [0, 1].map(|end| PollFd::new(ends[end].as_fd(), PollFlags::POLLIN));
        assert!(poll(&mut fds, 60_000u16).unwrap() > 0, "{name} has not asked");
        let from = usize::from(fds[0].any() != Some(true));
        let count = (&ends[from]).read(&mut bytes).unwrap();
        assert!(count > 0, "{name} has not asked");
        if from == 1 && has_asked {
            break;
        }
        has_asked |= from == 0 && bytes[..count].windows(word.len()).any(|it| it == word.as_bytes());
        (&ends[1 - from]).write_all(&bytes[..count]).unwrap();
    }
    let [of_command, _] = ends;
    (child, of_command)
}

fn take_over(cluster: &mut OneHostCluster) {
    cluster.kill_dcsched();
    cluster.start_dcsched();
    std::os::unix::fs::symlink(cluster.path("socket"), cluster.path("second")).unwrap();
}

fn ended(child: Child) -> (i32, String, String) {
    let output = child.wait_with_output().unwrap();
    (
        output.status.code().unwrap(),
        dc_test_support::text(&output.stdout),
        dc_test_support::text(&output.stderr),
    )
}

#[test]
fn request_with_lost_reply_is_retried_only_if_safe() {
    let mut cluster = OneHostCluster::start();
    let args = ["--parsable", "-o", "/dev/null", "--wrap", "echo once >>ran"];
    let (dcbatch, _silent) = with_lost_answer(&cluster, "dcbatch", &args, "echo once");
    until("the job's end", || cluster.json_rows("dcqueue", &["-t", "completed"], "jobs").pop());
    take_over(&mut cluster);
    assert_eq!(ended(dcbatch), (0, "1\n".to_owned(), String::new()));
    assert_eq!(cluster.json_rows("dcqueue", &["-a"], "jobs").len(), 1);
    assert_eq!(fs::read_to_string(cluster.path("ran")).unwrap(), "once\n");

    let (drain, lost) = with_lost_answer(&cluster, "dcctl", &["drain", "n1", "--reason", "repair"], "repair");
    take_over(&mut cluster);
    drop(lost);
    assert_eq!(ended(drain).0, 0);

    let (forget, lost) = with_lost_answer(&cluster, "dcctl", &["forget", "other"], "other");
    take_over(&mut cluster);
    drop(lost);
    let (status, _, err) = ended(forget);
    assert!(status == 125 && err.lines().count() == 1 && err.contains("the outcome is unknown"), "{err}");
}

#[test]
fn without_a_leader_a_command_gives_the_best_reason_in_one_line() {
    let cluster = OneHostCluster::without_nodes();
    let members =
        [("standby", NotLeaderReason::Standby), ("cut-off", NotLeaderReason::NoQuorum)].map(|(name, why)| {
            (LocalListener::bind(&cluster.path(name), LocalSocketPolicy::Own).unwrap(), name, why)
        });
    let run = |list: &str| {
        let mut command = cluster.command("dcqueue", &[]);
        let mut child =
            command.env("DC_SCHED", list).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        until("the command's end", || {
            for (listener, name, why) in &members {
                let Some((stream, who)) = listener.accept().unwrap() else { continue };
                let mut session = LinkSession::local(
                    who,
                    dc_test_support::link::settings(&[FrameSender::Local], &[FROM_CLIENT_KINDS]),
                    0,
                );
                session.refuse_as_standby(*why, &format!("this is {name}"));
                LinkConn::new(StreamSocket::Unix(stream), session).on_writable(0).unwrap();
            }
            child.try_wait().unwrap()
        });
        ended(child)
    };
    assert_eq!(run("./absent,./standby,./cut-off,./socket").0, 0);
    let (_, _, err) = run("./standby");
    assert!(err.ends_with("standby: this is standby\n"), "{err}");
    let (status, _, err) = run("./absent,./standby,./cut-off");
    let reason =
        format!("no scheduler leads, after 15 s: {}: this is cut-off; ", cluster.path("cut-off").display());
    assert!(status != 0 && err.contains(&reason) && err.lines().count() == 1, "{err}");
}
