//! sbatch, and what the options of Slurm's headers ask for, in a cluster of two nodes with two cores each.

use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::{built_path, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// A shell command that returns once the file `go` exists.
const UNTIL_GO: &str = "until [ -e go ]; do sleep 0.05; done";

fn command(cluster: &OneHostCluster, args: &[&str]) -> Command {
    let mut command = cluster.command("dcrun", args);
    command.arg0("sbatch").env_remove("TMPDIR");
    command
}

/// Runs a command, and returns its status and the text of both streams.
fn status_and_output(command: &mut Command) -> (i32, String) {
    let done = command.output().unwrap();
    (done.status.code().unwrap(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
}

/// Submits a command with these options, and returns the job id.
fn submit(cluster: &OneHostCluster, options: &str, wrapped: &str) -> String {
    let args: Vec<&str> = options.split_whitespace().chain(["--parsable", "--wrap", wrapped]).collect();
    let (status, text) = status_and_output(&mut command(cluster, &args));
    assert!(status == 0 && text.trim().parse::<u64>().is_ok(), "{options}: {text}");
    text.trim().to_owned()
}

fn wait_for_status(cluster: &OneHostCluster, id: &str) -> u64 {
    until("the end of a job", || {
        cluster.json_rows("dcqueue", &["-a", "-j", id], "jobs").first()?["status"].as_u64()
    })
}

fn text(cluster: &OneHostCluster, file: &str) -> String {
    fs::read_to_string(cluster.path(file)).unwrap_or_default()
}

fn wait_for_file_text(cluster: &OneHostCluster, file: &str, wanted: &str) {
    until(&format!("{wanted:?} in {file}"), || (text(cluster, file) == wanted).then_some(()));
}

fn dcctl(cluster: &OneHostCluster, line: &str) -> (i32, String) {
    status_and_output(&mut cluster.command("dcctl", &line.split(' ').collect::<Vec<_>>()))
}

#[test]
fn sbatch_options_messages_and_statuses_match_slurm() {
    let cluster = OneHostCluster::start();
    let script = "#!/bin/sh\n  # indented\n#SBATCH --job=header --wait --qos= --comment a\\#b#c\n#SBATCH -i in\n\
                  echo $SLURM_JOB_NAME $SLURM_NNODES $1; cat; exit 7\n";
    fs::write(cluster.path("job"), script).unwrap();
    fs::write(cluster.path("in"), "input\n").unwrap();
    let variable =
        |args: &[&str]| status_and_output(command(&cluster, args).env("SBATCH_JOB_NAME", "variable"));
    assert_eq!(variable(&["-w", "n1,n2", "job", "-n"]), (7, "Submitted batch job 1\n".into()));
    assert_eq!(text(&cluster, "slurm-1.out"), "variable 2 -n\ninput\n");
    assert_eq!(
        variable(&["--parsable", "-Mdc", "-Jtyped", "-o", "%x.%J.%a.%q", "job"]),
        (7, "2;dc\n".into())
    );
    assert_eq!(text(&cluster, "typed.2.4294967294.%q"), "typed 1\ninput\n");
    for file in [&[][..], &["/dev/stdin"]] {
        let mut piped = command(&cluster, &[&["-Q", "-o", "piped"], file].concat());
        assert_eq!(
            status_and_output(piped.stdin(fs::File::open(cluster.path("job")).unwrap())),
            (7, String::new())
        );
        assert_eq!(text(&cluster, "piped"), "header 1\ninput\n");
    }

    let wait = |options: &str, wrapped| {
        let args: Vec<&str> = options.split_whitespace().chain(["-QW", "--wrap", wrapped]).collect();
        status_and_output(command(&cluster, &args).env("A", "a").env("B", "b"))
    };
    assert_eq!(wait("-a 2,4 --export=NIL,A,C='c,d'", "echo $A$B$C; exit $SLURM_ARRAY_TASK_ID").0, 4);
    assert_eq!(text(&cluster, "slurm-5_2.out"), "a'c,d'\n");
    assert_eq!([wait("", "kill -9 $$").0, wait("", "exit 137").0], [1, 137]);
    assert_eq!(wait("--power=x", "true"), (0, "sbatch: Warning: without effect in dc: --power\n".into()));
    for (options, wanted, why) in [
        ("--nonsense", 255, "--nonsense"),
        ("-t soon", 255, "Invalid --time specification"),
        ("--deadline now", 1, "--deadline is not supported"),
        ("-M other", 1, "this is cluster dc"),
        ("-d afterburstbuffer:1", 1, "Batch job submission failed: -d afterburstbuffer:1"),
    ] {
        let (status, text) = wait(options, "true");
        assert!(
            status == wanted && text.starts_with("sbatch: error: ") && text.contains(why),
            "{options}: {text}"
        );
    }
    assert_eq!(
        status_and_output(&mut command(&cluster, &["none"])),
        (1, "sbatch: error: Unable to open file none\n".into())
    );
}

#[test]
fn jobs_can_depend_on_single_array_tasks() {
    let cluster = OneHostCluster::start();
    let array =
        submit(&cluster, "-a 1-3", &format!("case $SLURM_ARRAY_TASK_ID in 2) exit 3;; 3) {UNTIL_GO};; esac"));
    let own = dc_model::slurm::job_id(1, Some(1));
    for (after, wanted) in [
        (format!("afterok:{own},1_2"), 0),
        ("afternotok:1_2,after:1_3".into(), 0),
        ("afterok:1_[1-2]".into(), 125),
        ("afterok:1?afterok:1_2?afterok:1_1".into(), 0),
    ] {
        assert_eq!(
            wait_for_status(&cluster, &submit(&cluster, &format!("-d {after}"), "true")),
            wanted,
            "{after}"
        );
    }
    let (refused, why) = status_and_output(&mut command(&cluster, &["-d", "afterok:1_4", "--wrap", "true"]));
    assert!(refused == 1 && why.contains("there is no task 1_4"), "{why}");
    let last = submit(&cluster, "-d afterok:1_3", "test -e go");
    let stays = submit(&cluster, "-d afterok:1_2 --kill-on-invalid-dep=no", "true");
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!([wait_for_status(&cluster, &array), wait_for_status(&cluster, &last)], [3, 0]);
    assert_eq!(
        wait_for_status(&cluster, &submit(&cluster, "-d afterok:1_1,afternotok:1_2", "true")),
        0,
        "after the array's end"
    );
    let row = &cluster.json_rows("dcqueue", &["-j", &stays], "jobs")[0];
    assert!(row["reason"].as_str().unwrap().contains("job 1_2 has ended with status 3"), "{row}");
}

#[test]
fn a_requeued_run_truncates_or_appends() {
    let cluster = OneHostCluster::start();
    let run = format!("echo run $DC_ATTEMPT; {UNTIL_GO}");
    for file in ["t1", "t2", "appended"] {
        fs::write(cluster.path(file), "old\n").unwrap();
    }
    let array = submit(&cluster, "-a 1,2 -o t%a --no-requeue", &run);
    let single = submit(&cluster, "-o appended -e err --open-mode=append", &run);
    for (file, wanted) in [("t1", "run 1\n"), ("t2", "run 1\n"), ("appended", "old\nrun 1\n")] {
        wait_for_file_text(&cluster, file, wanted);
    }
    assert_eq!(dcctl(&cluster, "requeue 1_2"), (0, "1 task of job 1 is being stopped and requeued\n".into()));
    assert_eq!(dcctl(&cluster, "requeue 2").0, 0);
    wait_for_file_text(&cluster, "t2", "run 2\n");
    wait_for_file_text(&cluster, "appended", "old\nrun 1\nrun 2\n");
    for line in ["requeue 1_3", "hold 1_3", "requeue 2_1"] {
        assert_eq!(dcctl(&cluster, line).0, 1, "{line}");
    }
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!([wait_for_status(&cluster, &array), wait_for_status(&cluster, &single)], [0, 0]);
    assert_eq!(text(&cluster, "t1"), "run 1\n");
}

/// The job's SIGTERM races with the scheduler's answer, so each command is typed by eight tasks.
#[test]
fn a_command_that_stops_its_own_job_gets_its_answer() {
    let cluster = OneHostCluster::start();
    for name in ["scontrol", "scancel", "dcctl", "dccancel"] {
        std::os::unix::fs::symlink(built_path("dcrun"), cluster.path(name)).unwrap();
        let verb = if name.ends_with("cancel") { "" } else { "requeue" };
        let script = format!(
            "[ $DC_ATTEMPT = 1 ] || exit 0; trap : TERM
             ./{name} {verb} ${{SLURM_ARRAY_JOB_ID}}_$SLURM_ARRAY_TASK_ID; echo $? >>{name}.statuses"
        );
        wait_for_status(&cluster, &submit(&cluster, "-a 1-8 -o /dev/null", &script));
        assert_eq!(text(&cluster, &format!("{name}.statuses")), "0\n".repeat(8), "{name}");
    }
}

#[test]
fn the_signal_reaches_the_steps_or_the_script_and_progress_is_seen() {
    let cluster = OneHostCluster::start();
    let waits = |who: &str| {
        format!("trap 'echo {who}; exit 0' USR1; printf '1%%\\r'; while :; do sleep 0.05; done 2>/dev/null\n")
    };
    fs::write(cluster.path("rank"), waits("rank")).unwrap();
    let step =
        format!("trap 'echo script' USR1; {} -q -n 1 sh rank; echo end", built_path("dcrun").display());
    for (options, wrapped, wanted) in [
        ("--signal=USR1@3000", &step, "1%\rrank\nend\n"),
        ("--signal=USR1@3000 -a 1", &step, "1%\rrank\nend\n"),
        ("--signal=B:USR1@3000", &waits("script"), "1%\rscript\n"),
    ] {
        let args: Vec<&str> =
            options.split(' ').chain(["--parsable", "-t2h", "-o%A", "--wrap", wrapped]).collect();
        let id = cluster.run_captured("dcbatch", &args).1.trim().to_owned();
        wait_for_file_text(&cluster, &id, "1%\r");
        // The warning moves with the limit.
        assert_eq!(dcctl(&cluster, &format!("update {id} time=3001s")).0, 0);
        assert_eq!((wait_for_status(&cluster, &id), text(&cluster, &id)), (0, wanted.into()), "{options}");
    }
}

#[test]
fn each_run_has_a_tmpdir_that_is_removed_however_it_ends() {
    let cluster = OneHostCluster::start();
    let base = cluster.path("tmp");
    fs::create_dir(&base).unwrap();
    cluster.configure("lease = \"60s\"\njob_tmp_dir = \"tmp\"");
    assert_eq!(dcctl(&cluster, "reload").0, 0);
    let is_empty = || until("an empty base", || fs::read_dir(&base).unwrap().next().is_none().then_some(()));
    let used = |file: &str| {
        let line = until("a TMPDIR", || Some(text(&cluster, file)).filter(|text| text.ends_with('\n')));
        let (dir, starter) = line.trim().split_once(' ').unwrap();
        assert!(Path::new(dir).starts_with(&base), "{line}");
        (Path::new(dir).to_owned(), Pid::from_raw(starter.parse().unwrap()))
    };
    let fill = "mkdir $TMPDIR/a && touch $SLURM_TMPDIR/a/b && chmod 500 $TMPDIR/a && echo $TMPDIR $PPID";

    let array =
        submit(&cluster, "-a 1,2 -o t%a", &format!("{fill}; [ $SLURM_ARRAY_TASK_ID = 1 ] || {UNTIL_GO}"));
    let ((first, _), (second, _)) = (used("t1"), used("t2"));
    until("the first task's clean-up", || (!first.exists()).then_some(()));
    assert!(second.join("a/b").exists());
    cluster.run_captured("dccancel", &[&array]);
    is_empty();

    let killed = submit(&cluster, "--no-requeue -o killed", &format!("{fill}; {UNTIL_GO}"));
    kill(used("killed").1, Signal::SIGKILL).unwrap();
    assert_ne!(wait_for_status(&cluster, &killed), 0);
    is_empty();

    // Without the script's directory, the other node behaves like one with its own disk.
    let step = format!("{} -q -n 1 -w $other", built_path("dcrun").display());
    let steps = format!(
        "other=$(echo $DC_NODELIST | tr 12 21); rmdir $TMPDIR; {step} touch $TMPDIR/x; {step} ls $TMPDIR; ls $TMPDIR/.. | grep -c @"
    );
    assert_eq!(wait_for_status(&cluster, &submit(&cluster, "-N 2 -o steps", &steps)), 0);
    assert_eq!(text(&cluster, "steps"), "x\n2\n");
    is_empty();

    let inner =
        format!("{} -W -o inner --wrap '{fill}' >/dev/null; ls $TMPDIR", built_path("dcbatch").display());
    assert_eq!(
        (wait_for_status(&cluster, &submit(&cluster, "-o outer", &inner)), text(&cluster, "outer")),
        (0, String::new())
    );
    assert_eq!(used("inner").0.ancestors().nth(2), Some(&*base));
    assert_eq!(
        wait_for_status(&cluster, &submit(&cluster, "-o own --export=ALL,TMPDIR=/var", "echo $TMPDIR")),
        0
    );
    assert_eq!(text(&cluster, "own"), "/var\n");
    is_empty();
}

#[test]
fn job_mail_is_sent_through_mail_command() {
    let cluster = OneHostCluster::start();
    let warning = |args: &[&str]| {
        status_and_output(&mut command(&cluster, &[args, &["-QW", "--wrap", "true"]].concat())).1
    };
    assert!(warning(&["--mail-type=END"]).contains("no mail_command"));
    let program = format!(
        "#!/bin/sh\n{{ printf '%s|' \"$@\"; grep -c '^~'; }} >>{}\nexit 0\n",
        cluster.path("sent").display()
    );
    fs::write(cluster.path("mail"), program).unwrap();
    fs::set_permissions(cluster.path("mail"), fs::Permissions::from_mode(0o755)).unwrap();
    cluster.configure("lease = \"60s\"\nmail_command = \"mail\"");
    assert_eq!(dcctl(&cluster, "reload").0, 0);
    assert!(warning(&["--mail-type=END", "--mail-user=-Sx"]).contains("-Sx is not an address"));
    assert_eq!(warning(&["--mail-type=FAIL", "--mail-user=a"]), "");
    assert_eq!(warning(&["--mail-type=all", "--mail-user=a@b.org, c", "-J", "$(x)\n~!y"]), "");
    wait_for_status(
        &cluster,
        &submit(&cluster, "--mail-type=FAIL,ARRAY_TASKS --mail-user=a -a 0,3", "exit $SLURM_ARRAY_TASK_ID"),
    );
    wait_for_status(
        &cluster,
        &submit(&cluster, "--mail-type=INVALID_DEPEND --mail-user=a -d afterok:5", "true"),
    );
    wait_for_status(
        &cluster,
        &submit(&cluster, "--mail-type=TIME_LIMIT_90,TIME_LIMIT --mail-user=a -t 0:2", UNTIL_GO),
    );
    let wanted = [
        "4 Name=$(x)\\n~!y Began|a@b.org|c",
        "4 Name=$(x)\\n~!y Ended, COMPLETED, ExitCode 0|a@b.org|c",
        "5_3 Name=wrap Failed, FAILED, ExitCode 3|a",
        "5 Name=wrap Failed, FAILED, ExitCode 3|a",
        "6 Name=wrap Failed, FAILED, ExitCode 125|a",
        "7 Name=wrap Reached 90% of time limit|a",
        "7 Name=wrap Failed, TIMEOUT, ExitCode 124|a",
    ];
    until("all mails", || (text(&cluster, "sent").matches('\n').count() >= wanted.len()).then_some(()));
    assert_eq!(text(&cluster, "sent"), wanted.map(|mail| format!("-s|dc Job_id={mail}|0\n")).concat());
}
