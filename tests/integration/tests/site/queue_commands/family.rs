//! What the commands have in common (dc-commands(7)): tables on a terminal, names of options and states, dates in JSON,
//! completion, and messages.

use dc_integration::command::TestCommand;
use dc_integration::installation::Installation;
use dc_integration::terminal::PtySession;
use dc_integration::{OneHostCluster, until};
use serde_json::json;
use std::io::Read;
use std::os::unix::net::UnixListener;

const LONG_NAME: &str = "nf-RNASEQ_ALIGN_STAR_SORT_SAMTOOLS_(sample_0042)";

/// A cluster with the running job 1, the held script 2 and the held array 3.
fn start() -> OneHostCluster {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.configure("lease = '60s'\n[[queues]]\nname = 'short'\n[[queues]]\nname = 'long'\nnodes = 'n1'");
    output_of(&cluster, "dcctl reload");
    cluster.spawn("dcd", &["--name", "n1"]);
    until("the node", || cluster.json_rows("dcinfo", &["-t", "up"], "nodes").pop());
    std::fs::write(cluster.path("wait"), "#!/bin/sh\nwhile [ ! -e go ]; do sleep 0.05; done\n").unwrap();
    output_of(&cluster, "dcbatch -J forecast wait");
    output_of(&cluster, "dcbatch -H -J analysis -p long -n 2 --mem-per-cpu 10M -t 90 wait");
    output_of(&cluster, &format!("dcbatch -H -J {LONG_NAME} -a 1-20 -c 2 wait"));
    until("the first job", || cluster.json_rows("dcqueue", &["-t", "R"], "jobs").pop());
    cluster
}

fn run(cluster: &OneHostCluster, line: &str) -> (i32, String, String) {
    let words: Vec<_> = line.split(' ').collect();
    cluster.run_captured(words[0], &words[1..])
}

fn output_of(cluster: &OneHostCluster, line: &str) -> String {
    let (status, out, err) = run(cluster, line);
    assert_eq!((status, err.as_str()), (0, ""), "{line}");
    out
}

#[test]
fn tables_fit_80_columns_with_whole_words() {
    let cluster = start();
    for (line, words) in [
        ("dcqueue", &["forecast", "analysis", LONG_NAME, "running", "waiting", "release"][..]),
        ("dcqueue -l", &["NAME=forecast", "STATE=running", "release"]),
        ("dcqueue -s 3", &["split"]),
        ("dcacct", &["forecast", LONG_NAME, "waiting", "3_[1-20]"]),
        ("dcinfo", &["n1", "up"]),
        ("dcctl queues", &["short", "long"]),
    ] {
        let mut command = std::process::Command::new("sh");
        let script = format!(
            "stty cols 80; {}/{line}; echo END",
            dc_integration::built_path("dcrun").parent().unwrap().display()
        );
        command.arg("-c").arg(script).env("DC_CONFIG", cluster.path("dc.toml")).env_remove("DC_SCHED");
        let terminal = PtySession::start(&TestCommand { command });
        terminal.wait_for_text("END\r\n");
        let screen = terminal.screen.text();
        assert!(screen.lines().all(|line| line.len() <= 80), "{line}:\n{screen}");
        let shown = |word: &&str| screen.split_whitespace().any(|it| it == *word);
        assert!(words.iter().all(shown), "{line}:\n{screen}");
    }
    let piped = output_of(&cluster, "dcqueue");
    let header: Vec<_> = piped.lines().next().unwrap().split_whitespace().collect();
    assert_eq!(header.join(" "), "ID NAME USER STATE RANKS CORES NODES CELLS SUBTASKS TIME END REASON");
    assert_eq!(piped.lines().count(), 5, "{piped}");
}

#[test]
fn an_ended_array_has_its_dates() {
    let cluster = start();
    output_of(&cluster, "dccancel 1 2 3");
    output_of(&cluster, "dcbatch -W -a 1-2 -o /dev/null --wrap true");
    let array = &cluster.json_rows("dcqueue", &["-j", "4"], "jobs")[0];
    let dates = ["submitted_ms", "started_ms", "ended_ms"].map(|name| array[name].as_u64().unwrap());
    assert!(dates.is_sorted(), "{array}");
}

#[test]
fn the_lists_take_each_others_names_and_show_requests() {
    let cluster = start();
    for (line, wanted) in [
        (
            "dcqueue -hP --state PD --format jobid,NCPUS,nodes,reqmem,timelimit",
            "2|2|1|20.0M|1:30:00\n3|2|1||\n",
        ),
        ("dcqueue -hP --job-name forecast,analysis -o id", "1\n2\n"),
        (
            "dcacct -nP --me -t pending --output id,state,cores",
            "2|waiting|2\n3|waiting|2\n3_[1-20]|waiting|2\n",
        ),
        ("dcacct -nP --partition long -o name", "analysis\n"),
        ("dcinfo -h --csv -p long -w n1 --state all -o name", "n1\n"),
        ("dcctl queues -nP -o partition,jobs", "short|2\nlong|1\n"),
    ] {
        assert_eq!(output_of(&cluster, line), wanted, "{line}");
    }
    let queued = cluster.json_rows("dcqueue", &[], "jobs");
    let requested =
        json!({"cores": 2, "nodes": 1, "memory_bytes": 20 << 20, "gpus": 0, "limit_ms": 5_400_000});
    assert_eq!((&queued[1]["cores"], &queued[1]["requested"]), (&0.into(), &requested));
    for job in [&queued[0], &cluster.json_rows("dcacct", &["-j", "1"], "jobs")[0]] {
        for date in ["submitted", "started"] {
            let (text, ms) = (job[date].as_str().unwrap(), job[format!("{date}_ms")].as_u64().unwrap());
            assert!(text.ends_with(&format!(":{:02}:{:02}Z", ms / 60_000 % 60, ms / 1000 % 60)), "{job}");
        }
        assert!(job["ended"].is_null() && job["ended_ms"].is_null(), "{job}");
    }
    for line in [
        "dcqueue -p lnog",
        "dcinfo -p lnog",
        "dcacct -r lnog",
        "dcacct --by user -r lnog",
        "dccancel -p lnog",
    ] {
        let (status, _, err) = run(&cluster, line);
        assert!(err.contains(": no queue is called lnog: dcctl queues lists them\n"), "{line}: {err}");
        assert_eq!(status, i32::from(line.starts_with("dccancel")), "{line}");
    }
    assert_eq!(output_of(&cluster, "dccancel -p long -j 1,2 --states PD"), "job 2 is being stopped\n");
}

#[test]
fn dcqueue_and_dcinfo_show_use_against_request() {
    let cluster = start();
    let script = "kept=$(head -c 30000000 /dev/zero | tr '\\0' x); sh wait; echo ${#kept}";
    assert!(cluster.run("dcbatch", &["--mem", "200M", "--wrap", script]).status.success());
    for (command, args, list) in [("dcqueue", &["-j", "4"][..], "jobs"), ("dcinfo", &[], "nodes")] {
        let used = || cluster.json_rows(command, args, list)[0]["used"]["memory_bytes"].as_u64();
        until("the script's memory", || used().filter(|bytes| *bytes > 30_000_000));
    }
    let shown = output_of(&cluster, "dcqueue -hP -j 2,4 -o cpu,mem");
    assert!(
        shown.starts_with("|-/20.0M\n") && shown.contains("%|") && shown.ends_with("M/200.0M\n"),
        "{shown}"
    );
    let shown = output_of(&cluster, "dcinfo -hP -o cpu,mem");
    assert!(shown.contains("%|") && shown.contains("M/"), "{shown}");
}

#[test]
fn messages_name_cause_and_remedy() {
    let cluster = start();
    output_of(&cluster, "dcbatch -n 2 wait");
    let detached = run(&cluster, "dcrun --detach -n 3 -c 2 true");
    assert_eq!(detached.0, 0, "{detached:?}");
    for (line, wanted) in [
        ("dcctl explain 1", "job 1 has 1 core on 1 node\n  n1: 1 core\n"),
        ("dcctl explain 5", "it has work for 6 cores, and needs 2 of them on one node\n"),
        ("dcctl explain n1", "n1 is up: jobs have 1 of its 2 cores\n"),
        ("dcbatch -N 2 wait", "it wants 2 nodes (-N), and there is 1: lower -N"),
        ("dcbatch -c 3 wait", "1 task of 3 cores does not fit"),
        ("dccancel -s USR1 2", "signal 10 reaches no process: job 2 does not run"),
        ("dcctl release 1", "job 1 was not held"),
        ("dcbatch -G 1 wait", "and 0 GPUs"),
        ("dcqueue -j 99", "there is no job 99 in the queue: dcacct -j 99"),
        ("dcqueue --sched ./none", "start dcsched"),
    ] {
        let (_, out, err) = run(&cluster, line);
        assert!(format!("{out}{err}").contains(wanted), "{line}: {out}{err}");
    }
    output_of(&cluster, "dccancel --me");
    assert_eq!(run(&cluster, "dcbatch -W --wrap no-such-command").0, 127);
    let reason = output_of(&cluster, "dcqueue -h -j 6 -o reason");
    assert_eq!(reason, "the script on n1: exit status 127, as for a command that is not found\n");
    // A scheduler refuses a user by closing the connection before its greeting.
    let listener = UnixListener::bind(cluster.path("refuses")).unwrap();
    let refusal = std::thread::spawn(move || drop(listener.accept().unwrap().0.read(&mut [0])));
    let (status, _, err) = run(&cluster, "dcqueue --sched ./refuses");
    assert!(status == 125 && err.contains("closed the connection at once: it refuses this user"), "{err}");
    refusal.join().unwrap();
}

#[test]
fn installed_completion_works_in_bash_zsh_and_fish() {
    if dc_test_support::skip::lacks_programs(&["bash", "zsh", "fish"]) {
        return;
    }
    let (cluster, installed) = (start(), Installation::new());
    installed.write("script.sh", "");
    for (shell, set_up) in [
        ("bash --norc", ". ~/.local/share/bash-completion/completions/dcqueue"),
        ("zsh -f", "bindkey -e; fpath+=(~/.local/share/zsh/site-functions); autoload compinit; compinit -uD"),
        ("fish -N", "set -p fish_complete_path ~/.local/share/fish/vendor_completions.d"),
    ] {
        let command = installed.sh(&format!("exec {shell} -i")).env("DC_CONFIG", cluster.path("dc.toml"));
        let mut terminal = PtySession::start(&command);
        terminal.type_keys(&format!("{set_up}; printf '<%s>' ready\n"));
        terminal.wait_for_text("<ready>");
        for (typed, wanted) in [
            ("dcctl dra", "<dcctl><drain>"),
            ("dcctl explain n", "<explain><n1>"),
            ("dcqueue --partition=short,l", "<--partition=short,long>"),
            ("dccancel -j 1,2 3", "<1,2><3><end>"),
            ("dcsched backup --se", "<backup><--send>"),
            ("dcbatch -p long scr", "<long><script.sh>"),
        ] {
            // Tab, a further word, and Ctrl-A to put a command that prints the words before them.
            terminal.type_keys(&format!("{typed}\tend\x01printf '<%s>' \n"));
            terminal.wait_for_text(wanted);
        }
    }
}
