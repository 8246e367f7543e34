//! dclog: the output of scripts, tasks, steps and dcruns, wherever it is.

use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::{ClusterSpec, TestCluster, built_path, until};
use std::fs::{self, File};
use std::process::{Child, Stdio};

const WAITS: &str = "while [ ! -e go ]; do sleep 0.02; done";

fn submit(cluster: &OneHostCluster, options: &str, script: &str) -> String {
    let args: Vec<_> = options.split_whitespace().chain(["--parsable", "--wrap", script]).collect();
    let (status, id, errors) = cluster.run_captured("dcbatch", &args);
    assert_eq!(status, 0, "{errors}");
    id.trim().to_owned()
}

/// A command that runs beside the test, with both its streams in a file.
struct Follower(Child, std::path::PathBuf);

impl Follower {
    fn start(cluster: &OneHostCluster, program: &str, args: &[&str]) -> Self {
        let (file, path) = tempfile::NamedTempFile::new_in(cluster.path("")).unwrap().keep().unwrap();
        let mut command = cluster.command(program, args);
        Self(command.stderr(File::try_clone(&file).unwrap()).stdout(file).spawn().unwrap(), path)
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.1).unwrap()
    }

    fn wait_for(&self, text: &str) {
        until(text, || self.text().contains(text).then_some(()));
    }

    fn finish(mut self) -> (Option<i32>, String) {
        (until("the command's end", || self.0.try_wait().unwrap()).code(), self.text())
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[track_caller]
fn assert_fails(cluster: &OneHostCluster, job: &str, why: &str) {
    let (status, _, errors) = cluster.run_captured("dclog", &[job]);
    assert!(status == 1 && errors.contains(why), "{job}: {status} {errors}");
}

#[test]
fn dclog_waits_for_a_script_and_follows_it_through_a_requeue() {
    let cluster = OneHostCluster::start();
    let script = format!("echo run $DC_ATTEMPT; {WAITS}; seq 100000; exit 3");
    let id = submit(&cluster, "-H -J sea --open-mode truncate -o %x-%u-%N-%4j.log", &script);
    assert_fails(&cluster, &id, "has not started");
    let follower = Follower::start(&cluster, "dclog", &["-f", &id]);
    assert!(cluster.run("dcctl", &["release", &id]).status.success());
    follower.wait_for("run 1\n");
    assert!(cluster.run("dcctl", &["requeue", &id]).status.success());
    follower.wait_for("run 2\n");
    File::create(cluster.path("go")).unwrap();
    let (status, text) = follower.finish();
    let last_run: String =
        std::iter::once("run 2\n".to_owned()).chain((1..=100_000).map(|it| format!("{it}\n"))).collect();
    assert!(status == Some(0) && text.starts_with("run 1\n") && text.ends_with(&last_run), "{text:.200}");
    assert!(cluster.run_captured("dclog", &[&id]) == (0, last_run, String::new()));
}

#[test]
fn dclog_prints_tasks_and_says_what_is_missing() {
    let cluster = OneHostCluster::start();
    let script =
        format!("echo out $SLURM_ARRAY_TASK_ID; echo err >&2; [ $SLURM_ARRAY_TASK_ID = 3 ] || {WAITS}");
    let id = submit(&cluster, "-a 3,5 -o o%a -e e%a", &script);
    let (third, fifth) = (format!("{id}_3"), format!("{id}_5"));
    assert_eq!(cluster.run_captured("dclog", &["-f", &third]), (0, "out 3\n".into(), "err\n".into()));
    File::create(cluster.path("go")).unwrap();
    assert_eq!(cluster.run_captured("dclog", &["-f", &fifth]).1, "out 5\n");
    let dir = cluster.path("").canonicalize().unwrap().display().to_string();
    let both = format!("==> {dir}/o3 <==\nout 3\n==> {dir}/o5 <==\nout 5\n");
    assert_eq!(cluster.run_captured("dclog", &[&id]).1, both);
    fs::remove_file(cluster.path("o3")).unwrap();
    let (status, text, errors) = cluster.run_captured("dclog", &["-q", &id]);
    assert!(status == 1 && text == "out 5\n" && errors.contains("o3 does not exist on n"), "{errors}");
    assert_fails(&cluster, &format!("{id}_4"), "has no task 4");
    assert_fails(&cluster, "99", "no job has the number 99");
    assert_fails(&cluster, "nonsense", "is not the number, uuid or directory of a job");
    assert_fails(&cluster, &submit(&cluster, "-o /dev/null", "true"), "is discarded");
    assert_fails(&cluster, &submit(&cluster, "-o /dev/stdout", "true"), "is discarded");
    let mut feeding = cluster.command("dclog", &["-f", &fifth]);
    let fed =
        feeding.stdout(File::options().append(true).open(cluster.path("o5")).unwrap()).output().unwrap();
    assert!(fed.status.code() == Some(1) && fs::read(cluster.path("o5")).unwrap() == b"out 5\n", "{fed:?}");
    let held = submit(&cluster, "-H", "true");
    let mut unread = cluster.command("dclog", &["-f", &held]).stdout(Stdio::piped()).spawn().unwrap();
    drop(unread.stdout.take());
    assert_eq!(Follower(unread, "/dev/null".into()).finish().0, Some(141));
    assert!(cluster.run("dccancel", &[&held]).status.success());
    assert_fails(&cluster, &held, "has ended without starting");
}

#[test]
fn dclog_finds_the_files_of_a_job_that_the_scheduler_has_forgotten() {
    let cluster = OneHostCluster::start();
    cluster.configure("lease = \"60s\"\nended_jobs_max = 1");
    assert!(cluster.run("dcctl", &["reload"]).status.success());
    let id = submit(&cluster, "-W -a 4-5 -o %x.%N.%a", "echo task $SLURM_ARRAY_TASK_ID");
    until("the scheduler to forget the job", || {
        submit(&cluster, "-W", "true");
        (!cluster.run("dcctl", &["explain", &id]).status.success()).then_some(())
    });
    assert_eq!(cluster.run_captured("dclog", &["-fq", &id]), (0, "task 4\ntask 5\n".into(), String::new()));
    assert_eq!(cluster.run_captured("dclog", &[&format!("{id}_5")]).1, "task 5\n");
}

#[test]
fn dclog_prints_a_step_alone() {
    let mut cluster = OneHostCluster::start();
    std::os::unix::fs::symlink(built_path("dcrun"), cluster.path("srun")).unwrap();
    let id = submit(&cluster, "-H -n 2", "echo script; ./srun -n 1 echo first; ./srun -o s%s.%t echo second");
    let follower = Follower::start(&cluster, "dclog", &["-fq", &format!("{id}.1")]);
    assert!(cluster.run("dcctl", &["release", &id]).status.success());
    assert_eq!(follower.finish(), (Some(0), "second\nsecond\n".to_owned()));
    assert_eq!(cluster.run_captured("dclog", &["-f", &id]).1, "script\nfirst\n");
    assert_eq!(cluster.run_captured("dclog", &[&format!("{id}.0")]), (0, "first\n".into(), String::new()));
    assert_fails(&cluster, &format!("{id}.2"), "has had no step 2");
    assert!(cluster.run_captured("dcrun", &["--report", &format!("{id}.0")]).1.contains("(echo): completed"));
    (0..2).for_each(|_| cluster.kill("dcd"));
    assert_fails(&cluster, &format!("{id}.0"), &format!("among the script's: dclog {id}"));
}

#[test]
fn dclog_takes_nothing_from_a_dcrun() {
    let cluster = OneHostCluster::start();
    let kernel = format!("echo one $DC_RANK; {WAITS}; echo two $DC_RANK >&2");
    let sorted = |text: &str| {
        let mut lines: Vec<_> = text.lines().filter(|line| !line.starts_with("dcrun: ")).collect();
        lines.sort_unstable();
        lines.join(",")
    };
    let dcrun = Follower::start(&cluster, "dcrun", &["-q", "-N2", "-n2", "sh", "-c", &kernel]);
    ["one 0", "one 1"].iter().for_each(|line| dcrun.wait_for(line));
    let follower = Follower::start(&cluster, "dclog", &["-f", "1"]);
    ["one 0", "one 1"].iter().for_each(|line| follower.wait_for(line));
    File::create(cluster.path("go")).unwrap();
    for (status, text) in [dcrun.finish(), follower.finish()] {
        assert_eq!((status, sorted(&text)), (Some(0), "one 0,one 1,two 0,two 1".to_owned()));
    }

    // Output that waits for a dcrun which is gone stays there for the next one.
    let kernel = "echo early; while [ ! -e on ]; do sleep 0.02; done; echo late; while [ ! -e end ]; do sleep 0.02; done";
    let dcrun = Follower::start(&cluster, "dcrun", &["-q", "-n1", "sh", "-c", kernel]);
    dcrun.wait_for("early");
    drop(dcrun);
    File::create(cluster.path("on")).unwrap();
    until("the held line", || (cluster.run_captured("dclog", &["2"]).1 == "early\nlate\n").then_some(()));
    let dcrun = Follower::start(&cluster, "dcrun", &["--attach", "2"]);
    dcrun.wait_for("late");
    File::create(cluster.path("end")).unwrap();
    assert_eq!(dcrun.finish().0, Some(0));
}

#[test]
fn dclog_reads_jobs_on_one_machine() {
    let cluster = OneHostCluster::without_nodes();
    let kernel = format!("echo one $DC_SUBTASK; {WAITS}; echo two $DC_SUBTASK");
    let args = [
        "--local",
        "-q",
        "--spool",
        "job",
        "-n",
        "2",
        "--oversubscribe",
        "-o",
        "out.%T",
        "sh",
        "-c",
        &kernel,
    ];
    let dcrun = Follower::start(&cluster, "dcrun", &args);
    until("the first line", || cluster.run_captured("dclog", &["job"]).1.contains("one 0").then_some(()));
    let follower = Follower::start(&cluster, "dclog", &["-fq", "job"]);
    follower.wait_for("one 0");
    File::create(cluster.path("go")).unwrap();
    let (status, text) = follower.finish();
    assert!(status == Some(0) && text.lines().count() == 4 && text.contains("two 1"), "{text}");
    assert_eq!(dcrun.finish().0, Some(0));
    assert_eq!(cluster.run_captured("dclog", &["-q", "job"]).1, "one 0\ntwo 0\none 1\ntwo 1\n");

    let redirected =
        Follower::start(&cluster, "dcrun", &["--local", "-q", "--spool", "file", "-n1", "echo", "kept"]);
    assert_eq!(redirected.finish().0, Some(0));
    assert_eq!(cluster.run_captured("dclog", &["file"]), (0, "kept\n".into(), String::new()));
    let mut piped = cluster.command("dcrun", &["--local", "--spool", "pipe", "-n1", "echo", "gone"]);
    assert!(piped.stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap().success());
    assert_fails(&cluster, "pipe", "is not kept");
}

#[test]
fn dclog_reads_a_shared_file_once_and_each_node_s_own() {
    let Some(cluster) = TestCluster::start("output on the disks of nodes", ClusterSpec::new(3, 1)) else {
        return;
    };
    for dir in [cluster.host(0).private_dir(), cluster.net.shared_dir()] {
        let submit = cluster.command(0, "dcrun").args("--detach -N2 -n2 -x n1 -o").arg(dir.join("out"));
        let id = submit.args("sh -c").arg("echo rank $DC_RANK").run().assert_status(0).stdout;
        let text = cluster.command(0, "dclog").args("-fq").arg(id.trim()).run().assert_status(0).stdout;
        assert!(["rank 0\nrank 1\n", "rank 1\nrank 0\n"].contains(&&*text), "{text}");
    }
    let own = fs::read(cluster.host(0).outside_path(cluster.host(0).private_dir().join("out")));
    assert_eq!(own.unwrap_or_default(), b"", "this host sees the nodes' file");
    cluster.assert_clean_shutdown();
}
