//! A cluster of one user on one host: dcsched and two nodes on Unix sockets. The same command has the same
//! output and exit status there as with `--local`.

use dc_integration::{FinishedCommand, RunningCommand, TestCommand, TestDir, built_path, until};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;

/// Running daemons, which are stopped when this is dropped.
struct SingleUserCluster {
    scratch: TestDir,
    daemons: Vec<RunningCommand>,
}

const CONFIG: &str = r#"
[cluster]
name = "test"
[scheduler]
lease = "10s"
[[nodes]]
name = "n[1-2]"
topology = "synthetic:numa:1 core:2 pu:1"
"#;

impl SingleUserCluster {
    fn without_nodes() -> Self {
        let mut cluster = Self { scratch: TestDir::new(), daemons: Vec::new() };
        let _ = cluster.scratch.write("dc.toml", CONFIG);
        let _ = cluster.daemon("dcsched", "init").run().assert_status(0);
        cluster.daemons.push(cluster.daemon("dcsched", "run").start());
        let _ = cluster.daemons[0].wait_for_stderr("listens at");
        cluster
    }

    fn daemon(&self, program: &str, line: &str) -> TestCommand {
        self.scratch.command(built_path(program)).env("DC_CONFIG", self.scratch.path("dc.toml")).args(line)
    }

    fn start() -> Self {
        let mut cluster = Self::without_nodes();
        let nodes = ["n1", "n2"].map(|name| cluster.daemon("dcd", &format!("run --name {name}")).start());
        cluster.daemons.extend(nodes);
        until("both nodes are up", || {
            let says = cluster.dcrun("-N 2 -q -- true").run();
            (says.code() == 0).then_some(())
        });
        cluster
    }

    fn dcrun(&self, line: &str) -> TestCommand {
        self.scratch.dcrun("").env("DC_CONFIG", self.scratch.path("dc.toml")).args(line)
    }

    /// The first row of a command's JSON output.
    fn row(&self, program: &str, line: &str, what: &str) -> Value {
        let ask = self.scratch.command(built_path(program)).env("DC_CONFIG", self.scratch.path("dc.toml"));
        let printed: Value =
            serde_json::from_str(&ask.args(line).run().assert_status(0).stdout_text()).unwrap();
        printed[what][0].clone()
    }

    /// Runs a command line on the cluster, and with `--local`.
    fn run_on_both_backends(&self, line: &str, script: &str, input: Option<&[u8]>) -> [FinishedCommand; 2] {
        ["", "--local "].map(|local| {
            let ask = self.dcrun(&format!("{local}{line}")).shell_kernel(script);
            match input {
                Some(input) => ask.run_with_stdin(input),
                None => ask.run(),
            }
        })
    }
}

impl Drop for SingleUserCluster {
    fn drop(&mut self) {
        for daemon in self.daemons.drain(..).rev() {
            daemon.signal(Signal::SIGTERM);
            let _ = daemon.finish();
        }
    }
}

/// The output, made comparable: lines sorted, and host names replaced.
fn comparable_output(finished: &FinishedCommand) -> (Vec<String>, Vec<String>) {
    let host = nix::unistd::gethostname().unwrap().into_string().unwrap();
    let plain = |text: &str| text.replace(" on n1:", " on HOST:").replace(" on n2:", " on HOST:");
    let plain = |text: &str| plain(text).replace(&format!(" on {host}:"), " on HOST:");
    // Tests that run beside this one exceed memory limits.
    let remark = " (the Linux out-of-memory killer ran on this node meanwhile)";
    let plain = |text: &str| plain(text).replace(remark, "");
    // Only a local job has a directory here that can be resumed.
    let is_both = |line: &&str| !line.contains("dcrun --resume");
    let mut lines: Vec<String> = finished.stderr_text().lines().filter(is_both).map(plain).collect();
    lines.sort();
    (finished.sorted_lines(), lines)
}

#[test]
fn cluster_output_and_status_match_local_run() {
    let cluster = SingleUserCluster::start();
    for (line, script, input) in [
        ("-n 4", "echo rank $DC_RANK of $DC_NTASKS; echo err $DC_RANK >&2", None),
        ("-l -n 6", "echo subtask $DC_SUBTASK attempt $DC_ATTEMPT of $DC_SUBTASKS_TOTAL", None),
        ("-n 3 --keep-going", "exit $DC_RANK", None),
        ("-n 1", "kill -9 $$", None),
        ("-n 1 --restarts 1", "test $DC_ATTEMPT = 2 || kill -9 $$; echo again", None),
        ("-n 2 -J name", "pwd; echo $DC_JOB_NAME $GIVEN; umask", None),
        ("-n 2", "cat", Some(b"one\ntwo\n".as_slice())),
        ("-n 2 -i all", "cat; echo end", Some(b"for all\n".as_slice())),
        ("-n 1 -u", "printf no-newline", None),
    ] {
        let [there, here] = cluster.run_on_both_backends(line, script, input);
        assert_eq!(there.code(), here.code(), "{line} {script}: {}", there.stderr_text());
        assert_eq!(comparable_output(&there), comparable_output(&here), "{line} {script}");
    }
}

#[test]
fn output_flood_arrives_complete() {
    let cluster = SingleUserCluster::start();
    let script = "i=0; while [ $i -lt 20000 ]; do echo \"$DC_RANK line $i of a flood\"; i=$((i+1)); done";
    let finished = cluster.dcrun("-n 4").shell_kernel(script).run().assert_status(0);
    let out = finished.stdout_text();
    assert_eq!(out.lines().count(), 80_000);
    for rank in 0..4 {
        let own = out.lines().filter(|line| line.starts_with(&format!("{rank} ")));
        let wanted = (0..20_000).map(|i| format!("{rank} line {i} of a flood"));
        assert!(own.map(str::to_owned).eq(wanted), "rank {rank}: in order, nothing lost, nothing twice");
    }
}

#[test]
fn results_are_merged_as_on_one_machine() {
    let cluster = SingleUserCluster::start();
    let list: String = (0..40).map(|i| format!("s{i} {}\n", i % 7 + 1)).collect();
    cluster.scratch.write("list", list);
    let script = "echo \"subtask $DC_SUBTASK: $DC_CELLS cells\"";
    let merged = ["", "--local "].map(|local| {
        let line = format!("{local}-n 4 --subtasks list --result stdout --merge concat:merged");
        let finished = cluster.dcrun(&line).shell_kernel(script).run().assert_status(0);
        assert!(finished.stderr_text().contains("results are merged into"), "{}", finished.stderr_text());
        let text = fs::read_to_string(cluster.scratch.path("merged")).unwrap();
        fs::remove_file(cluster.scratch.path("merged")).unwrap();
        text
    });
    assert_eq!(merged[0].lines().count(), 40);
    assert_eq!(merged[0], merged[1]);
    // The results are passed to a command in the order of subtasks.
    let line = "-n 4 --subtasks list --result stdout --merge exec:cksum";
    let sums = ["", "--local "].map(|local| {
        cluster.dcrun(&format!("{local}{line}")).shell_kernel(script).run().assert_status(0).stdout_text()
    });
    assert_eq!(sums[0], sums[1]);
    // A table has the parameters, and arrays are added in that order too.
    cluster.scratch.write("runs.csv", "eta,x y\n5,1\n6,\"a,b\"\n");
    let script = "printf \"$DC_PARAM_ETA\" | dcspool result --dtype u1";
    for local in ["", "--local "] {
        let line = format!("{local}--subtasks runs.csv --merge table:- --merge sum:sum.raw");
        let table = cluster.dcrun(&line).shell_kernel(script).run().assert_status(0).stdout_text();
        assert_eq!(table, "eta,x y,result,status\n5,1,53,done\n6,\"a,b\",54,done\n");
        let sum = fs::read(cluster.scratch.path("sum.raw")).unwrap();
        assert_eq!(sum, u64::from(b'5' + b'6').to_le_bytes());
        fs::remove_file(cluster.scratch.path("sum.raw")).unwrap();
    }
}

#[test]
fn output_files_are_written_on_the_nodes() {
    let cluster = SingleUserCluster::start();
    let _ = cluster.dcrun("-n 2 -o out-%t").shell_kernel("echo $DC_RANK").run().assert_status(0);
    for rank in 0..2 {
        let text = fs::read_to_string(cluster.scratch.path(format!("out-{rank}"))).unwrap();
        assert_eq!(text, format!("{rank}\n"));
    }
}

/// Returns a kernel in which each of 40 subtasks prints short and long lines to one file. Subtask 20 runs `then`
/// halfway.
fn printing_kernel(run: u32, then: &str) -> String {
    format!(
        "long=$(printf %09000d 0); i=0
        while [ $i -lt 12 ]; do
            test $i = 6 && test $DC_SUBTASK = 20 && {{ {then}; }}
            test $((i % 4)) = 3 && tail=$long || tail=
            echo \"{run} $DC_SUBTASK $DC_ATTEMPT $i.$tail\"; i=$((i+1))
        done"
    )
}

fn expected_lines(run: u32, subtask: u32, attempt: u32) -> impl Iterator<Item = String> {
    let tail = |i| if i % 4 == 3 { "0".repeat(9000) } else { String::new() };
    (0..12).map(move |i| format!("{run} {subtask} {attempt} {i}.{}", tail(i)))
}

/// Two nodes append to one file: neither overwrites the other's lines, and an earlier job's are removed.
#[test]
fn output_file_shared_by_nodes_has_each_line_once() {
    let cluster = SingleUserCluster::start();
    cluster.scratch.write("list", (0..40).map(|i| format!("s{i} 1\n")).collect::<String>());
    for run in 0..6 {
        let line = "-q -N 2 -n 4 --subtasks list -o all.txt";
        let _ = cluster.dcrun(line).shell_kernel(&printing_kernel(run, ":")).run().assert_status(0);
        let text = fs::read_to_string(cluster.scratch.path("all.txt")).unwrap();
        let mut lines: Vec<&str> = text.lines().collect();
        let mut wanted: Vec<String> = (0..40).flat_map(|subtask| expected_lines(run, subtask, 1)).collect();
        lines.sort_unstable();
        wanted.sort_unstable();
        let odd = lines.iter().zip(&wanted).find(|(line, wanted)| line != wanted);
        assert!(odd.is_none() && lines.len() == wanted.len(), "run {run}: {} lines, {odd:.99?}", lines.len());
    }
}

/// As on one machine: an interrupted attempt starts again after a marker line, and damages no other line.
#[test]
fn shared_output_file_survives_starter_and_dcd_kills() {
    let mut cluster = SingleUserCluster::start();
    cluster.scratch.write("list", (0..40).map(|i| format!("s{i} 1\n")).collect::<String>());
    let all = cluster.scratch.write("all.txt", "of an earlier job\n");
    let go = cluster.scratch.path("go");
    // The rank's parent is the starter.
    let then = format!(
        "test $DC_ATTEMPT = 1 && kill -9 $PPID; while ! test -e {}; do sleep 0.05; done",
        go.display()
    );
    let running = cluster
        .dcrun("-q -N 2 -n 4 --restarts 3 --subtasks list -o all.txt")
        .shell_kernel(&printing_kernel(0, &then))
        .start();
    let text = || fs::read_to_string(&all).unwrap();
    until("another attempt", || text().contains("\n0 20 2 5.\n").then_some(()));
    let _ = cluster.daemons.remove(1).kill();
    cluster.daemons.insert(1, cluster.daemon("dcd", "run --name n1").start());
    fs::write(&go, "").unwrap();
    let _ = running.finish().assert_status(0);
    let text = text();
    let mut lines: Vec<&str> = text.lines().filter(|line| !line.starts_with("-- dcrun: subtask ")).collect();
    for subtask in 0..40 {
        let of = |attempt: u32| expected_lines(0, subtask, attempt).collect::<Vec<_>>();
        let last = (1..9).rev().find(|attempt| lines.contains(&of(*attempt)[0].as_str())).unwrap();
        for attempt in 1..=last {
            for wanted in of(attempt) {
                let before = lines.len();
                lines.retain(|line| *line != wanted);
                let times = before - lines.len();
                assert!(times == 1 || (times == 0 && attempt < last), "{times} times {wanted:.20}");
            }
        }
    }
    // Only the beginnings of lines cut off with their starter remain.
    assert!(lines.len() <= 2 && lines.iter().all(|line| line.starts_with("0 ")), "{lines:.50?}");
}

#[test]
fn a_signal_stops_the_job_on_the_nodes() {
    let cluster = SingleUserCluster::start();
    let running = cluster.dcrun("-n 2").shell_kernel("echo runs; exec sleep 1000").start();
    let _ = running.wait_for_stdout("runs");
    running.signal(Signal::SIGTERM);
    let finished = running.finish().assert_status(143);
    assert!(
        finished.stderr_text().contains("signal 15 (SIGTERM): the job is stopped"),
        "{}",
        finished.stderr_text()
    );
}

/// The job's output goes to its own file, and attached clients are given the file's name.
#[test]
fn detached_job_can_be_attached_again() {
    let cluster = SingleUserCluster::start();
    let go = cluster.scratch.path("go");
    let script = format!("echo begins; while ! test -e {}; do sleep 0.05; done; echo ends >&2", go.display());
    let detached = cluster.dcrun("--detach -n 1").shell_kernel(&script).run().assert_status(0);
    let id = detached.stdout_text().trim().to_owned();
    let name = format!("dc-{id}.out");
    let _ = detached.assert_stderr(&[&format!("its output goes into {name} in ")]);
    let following = cluster.dcrun("--attach").arg(&id).start();
    let _ = following.wait_for_stderr(&name);
    let text = || fs::read_to_string(cluster.scratch.path(&name)).unwrap_or_default();
    until("the first line", || (text() == "begins\n").then_some(()));
    fs::write(&go, "").unwrap();
    assert_eq!(following.finish().assert_status(0).stdout_text(), "");
    assert_eq!(text(), "begins\nends\n");
}

#[test]
fn running_job_survives_scheduler_kill() {
    let mut cluster = SingleUserCluster::start();
    let go = cluster.scratch.path("go");
    let script = format!("echo begins; while ! test -e {}; do sleep 0.05; done; echo ends", go.display());
    let running = cluster.dcrun("-n 3").shell_kernel(&script).start();
    let _ = running.wait_for_stdout("begins");
    let _ = cluster.daemons.remove(0).kill();
    let config = cluster.scratch.path("dc.toml");
    let again = cluster.scratch.command(built_path("dcsched")).env("DC_CONFIG", &config).args("run").start();
    let _ = again.wait_for_stderr("listens at");
    cluster.daemons.insert(0, again);
    fs::write(&go, "").unwrap();
    let finished = running.finish().assert_status(0);
    assert_eq!(finished.sorted_lines(), ["begins", "begins", "begins", "ends", "ends", "ends"]);
}

/// The job and node data that ranks see, in variables and file names, match the output of dcqueue and dcinfo.
#[test]
fn ranks_know_their_job_and_its_nodes() {
    let cluster = SingleUserCluster::start();
    let script = "echo $DC_JOB_ID $DC_NNODES $DC_NODELIST $DC_LOCAL_NTASKS $DC_NODEID $DC_LOCALID \
        $SLURM_NODEID $SLURM_LOCALID $OMPI_COMM_WORLD_LOCAL_RANK $SLURM_NNODES
        until [ $(ls at-* | wc -l) = 4 ]; do sleep 0.05; done";
    let line = "--detach --compat-env -N 2 -n 4 -o at-%j-%n-%N-%t";
    let id = cluster.dcrun(line).shell_kernel(script).run().assert_status(0).stdout_text().trim().to_owned();
    let _ = cluster.dcrun("--attach").arg(&id).run().assert_status(0);
    let mut seats = BTreeSet::new();
    for entry in fs::read_dir(cluster.scratch.path("")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let Some(rest) = name.strip_prefix("at-") else { continue };
        let [job, index, node, _rank] = rest.split('-').collect::<Vec<_>>()[..] else { panic!("{name}") };
        let text = fs::read_to_string(cluster.scratch.path(&name)).unwrap();
        let words: Vec<&str> = text.split_whitespace().collect();
        let nodes: Vec<&str> = words[2].split(',').collect();
        assert_eq!((job, &words[..2]), (&id[..], &[&id[..], "2"][..]), "{name}: {text}");
        assert_eq!(nodes.iter().collect::<BTreeSet<_>>(), BTreeSet::from([&"n1", &"n2"]), "{text}");
        assert_eq!(nodes[index.parse::<usize>().unwrap()], node, "{name}: {text}");
        assert_eq!((words[3], words[4]), ("2", index), "{name}: {text}");
        assert_eq!(words[6..], [index, words[5], words[5], "2"], "{name}: {text}");
        seats.insert((index.to_owned(), words[5].to_owned()));
    }
    let wanted = [("0", "0"), ("0", "1"), ("1", "0"), ("1", "1")];
    assert_eq!(seats, wanted.map(|(node, local)| (node.to_owned(), local.to_owned())).into());
}

/// The progress of running subtasks is visible in the lists, and to followers of the job.
#[test]
fn subtask_progress_is_visible_while_running() {
    let cluster = SingleUserCluster::start();
    let go = cluster.scratch.path("go");
    cluster.scratch.write("list", "a 10\nb 20\n");
    let script =
        format!("dcspool progress 7 && while ! test -e {}; do sleep 0.05; done; exit 0", go.display());
    let running = cluster.dcrun("-n 2 --subtasks list --json=events").shell_kernel(&script).start();
    let job = until("cells of both", || {
        let row = cluster.row("dcqueue", "--json", "jobs");
        (row["cells_done"] == 14).then_some(row)
    });
    assert_eq!((&job["cells"], &job["subtasks_done"]), (&Value::from(30), &Value::from(0)), "{job}");
    assert!(job["left_ms"].is_u64(), "{job}");
    let subtask = cluster.row("dcqueue", &format!("--json --subtasks {}", job["id"]), "subtasks");
    assert_eq!((&subtask["cells"], &subtask["cells_done"]), (&Value::from(10), &Value::from(7)), "{subtask}");
    assert!(subtask["left_ms"].is_u64(), "{subtask}");
    let events = || fs::read_to_string(cluster.scratch.path("events")).unwrap_or_default();
    until("an event with them", || events().contains("\"cells_done\":14,").then_some(()));
    fs::write(&go, "").unwrap();
    let _ = running.finish().assert_status(0);
}

/// No command follows the job: the scheduler sends the requested signal before the time limit.
#[test]
fn detached_job_gets_its_time_limit_warning() {
    let cluster = SingleUserCluster::start();
    let script = "trap 'echo warned; exit 0' USR1; echo runs; while :; do sleep 0.05; done";
    let line = "--detach -n 2 -t 60s --signal USR1@59";
    let id = cluster.dcrun(line).shell_kernel(script).run().assert_status(0).stdout_text().trim().to_owned();
    let name = cluster.scratch.path(format!("dc-{id}.out"));
    let warned = || fs::read_to_string(&name).is_ok_and(|text| text.matches("warned").count() == 2);
    until("both are warned", || warned().then_some(()));
    let _ = cluster.dcrun("--attach").arg(&id).run().assert_status(0);
}

#[test]
fn one_subtask_is_signalled() {
    let cluster = SingleUserCluster::start();
    let script = "trap 'echo $DC_SUBTASK has it; exit 0' USR1; echo runs; while :; do sleep 0.05; done";
    let running = cluster.dcrun("-n 3").shell_kernel(script).start();
    until("all run", || (running.diagnostics().matches("runs").count() == 3).then_some(()));
    let id = cluster.row("dcqueue", "--json", "jobs")["id"].to_string();
    let cancel = |line: String| {
        let ask =
            cluster.scratch.command(built_path("dccancel")).env("DC_CONFIG", cluster.scratch.path("dc.toml"));
        ask.args(&line).run()
    };
    let _ = cancel(format!("{id}.1")).assert_status(125).assert_stderr(&["cancelled as a whole"]);
    let _ = cancel(format!("-s USR1 {id}.1")).assert_status(0);
    let _ = running.wait_for_stdout("1 has it");
    until("its end", || (cluster.row("dcqueue", "--json", "jobs")["subtasks_done"] == 1).then_some(()));
    let _ = cancel(format!("-s USR1 {id}.1")).assert_stderr(&["subtask 1 does not run now"]);
    let _ = cancel(format!("-s USR1 {id}.0,{id}.2")).assert_status(0);
    let finished = running.finish().assert_status(0);
    assert_eq!(finished.stdout_text().matches("has it").count(), 3, "{}", finished.stdout_text());
}

/// A client that attaches late gets the job's state instead of all records, and still gets the output of running ranks.
#[test]
fn late_attach_shows_running_ranks() {
    let cluster = SingleUserCluster::start();
    let go = cluster.scratch.path("go");
    let list: String = (0..500).map(|i| format!("s{i} {}\n", if i == 0 { 1000 } else { 1 })).collect();
    cluster.scratch.write("list", list);
    let script = format!(
        "test $DC_SUBTASK = 0 || exit 0; while ! test -e {}; do sleep 0.05; done; echo ends",
        go.display()
    );
    let first = cluster.dcrun("-n 4 --subtasks list").shell_kernel(&script).start();
    let id = until("all others", || {
        let row = cluster.row("dcqueue", "--json", "jobs");
        (row["subtasks_done"] == 499).then(|| row["id"].to_string())
    });
    let late = cluster.dcrun("-v --attach").arg(id).start();
    let _ = late.wait_for_stderr("of the scheduler at");
    // Otherwise `first` might fetch the last output before `late` asks for it.
    let _ = first.kill();
    fs::write(&go, "").unwrap();
    assert_eq!(late.finish().assert_status(0).stdout_text(), "ends\n");
}

#[test]
fn job_may_be_submitted_before_the_first_node() {
    let mut cluster = SingleUserCluster::without_nodes();
    let job = cluster.dcrun("-n 2").shell_kernel("echo $DC_RANK").start();
    let _ = job.wait_for_stderr("waiting for the first one");
    let node = cluster.daemon("dcd", "run --name n1").start();
    cluster.daemons.push(node);
    assert_eq!(job.finish().assert_status(0).sorted_lines(), ["0", "1"]);
}

/// Node n2 with its peer socket renamed, so that no command can connect until it is restored.
struct UnreachableNode(std::path::PathBuf);

impl UnreachableNode {
    fn start(cluster: &SingleUserCluster) -> Self {
        let row = cluster.row("dcinfo", "--json -n n2", "nodes");
        let port = std::path::PathBuf::from(row["address"].as_str().unwrap());
        fs::rename(&port, port.with_extension("away")).unwrap();
        Self(port)
    }

    fn restore(self) {
        fs::rename(self.0.with_extension("away"), &self.0).unwrap();
    }
}

#[test]
fn dcrun_waits_for_output_after_job_end() {
    let cluster = SingleUserCluster::start();
    let unreachable = UnreachableNode::start(&cluster);
    let running = cluster.dcrun("-n 1 -w n2").shell_kernel("echo late").start();
    let _ = running.wait_for_stderr("waits for the rest of the output of n2");
    unreachable.restore();
    assert_eq!(running.finish().assert_status(0).stdout_text(), "late\n");
}

/// Output that cannot be fetched is an error that names node and address. The node keeps it for later.
#[test]
fn unreachable_node_keeps_its_output() {
    let cluster = SingleUserCluster::start();
    let unreachable = UnreachableNode::start(&cluster);
    let finished = cluster.dcrun("-n 1 -w n2").shell_kernel("echo kept").run().assert_status(125);
    let finished = finished.assert_stderr_line(&["output of ranks on n2", unreachable.0.to_str().unwrap()]);
    assert_eq!(finished.stdout_text(), "");
    let err = finished.stderr_text();
    let (_, id) = err.split_once("dcrun --attach ").expect("how to get it is printed");
    unreachable.restore();
    let id = id.split(' ').next().unwrap();
    assert_eq!(cluster.dcrun("--attach").arg(id).run().assert_status(0).stdout_text(), "kept\n");
    // The output was fetched, so the node no longer has it.
    assert_eq!(cluster.dcrun("--attach").arg(id).run().assert_status(0).stdout_text(), "");
}

/// dcrun raises only its own limit of open files for its connections to nodes, not that of its children.
#[test]
fn commands_keep_the_limit_of_open_files() {
    let cluster = SingleUserCluster::start();
    let line = format!(
        "ulimit -Sn 50; exec {} -n 1 --result stdout --merge 'exec:ulimit -Sn' sh -c 'ulimit -Sn >&2; echo x'",
        built_path("dcrun").display()
    );
    let ask = cluster.scratch.command("sh").env("DC_CONFIG", cluster.scratch.path("dc.toml"));
    let finished = ask.arg("-c").arg(line).run().assert_status(0);
    assert_eq!(finished.stdout_text(), "50\n");
    let _ = finished.assert_stderr(&["50"]);
}
