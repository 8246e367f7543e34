//! dc-preemption(7), on two hosts of two cores that keep their checkpoints to themselves. The kernels save on request
//! only, so a start from a step above 0 proves the request.

mod in_vain;
mod moves;
mod one_host;
mod own_ends;
mod reruns;

use dc_integration::wait::within;
use dc_integration::{ClusterSpec, DEADLINE, TestCluster, linked_fixture, mpi_fixture};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

const QUEUES: &str =
    "[[queues]]\nname = 'main'\npreempt_grace = '10m'\n[[queues]]\nname = 'urgent'\npreempts = ['main']\n";

struct PreemptionCluster(TestCluster);

/// Subtask, step and host.
type KernelLogLine = (u32, u64, String);

impl PreemptionCluster {
    fn start(kernel: &Path) -> Option<Self> {
        let plan = ClusterSpec {
            tables: QUEUES.to_owned(),
            ..ClusterSpec::new(2, 2).lease_ms(20_000).keep("local")
        };
        let cluster = TestCluster::start("preemption", plan)?;
        fs::copy(kernel, cluster.net.shared_dir().join("kernel")).unwrap();
        Some(Self(cluster))
    }

    fn sh(&self, line: &str) -> String {
        let ask = self.0.command(0, "sh").arg("-c").arg(line).env("DC_CHECKPOINT_INTERVAL", "9999");
        ask.env("NOTES", self.0.net.shared_dir().join("notes"))
            .run()
            .assert_status(0)
            .stdout
            .trim()
            .to_owned()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.net.shared_dir().join(name)).unwrap_or_default()
    }

    #[track_caller]
    fn wait_for<T>(&self, look: impl FnMut() -> Option<T>) -> T {
        let story = || self.0.daemon_logs() + &self.sh("dcqueue --all; tail -n 20 *.out notes; true");
        within(DEADLINE, look).unwrap_or_else(|| panic!("it did not happen\n{}", story()))
    }

    /// The logged lines that start with `word`.
    fn logged(&self, word: &str) -> Vec<KernelLogLine> {
        let mut lines = Vec::new();
        for line in self.read("notes").lines() {
            let fields: Vec<_> = line.split(' ').collect();
            if fields[0] == word {
                lines.push((fields[1].parse().unwrap(), fields[4].parse().unwrap(), fields[5].to_owned()));
            }
        }
        lines
    }

    /// Waits for exactly `count` logged lines that start with `word`.
    #[track_caller]
    fn wait_for_logged(&self, word: &str, count: usize) -> Vec<KernelLogLine> {
        self.wait_for(|| {
            let lines = self.logged(word);
            (lines.len() == count).then_some(lines)
        })
    }

    /// The newest checkpoint that all of `ranks` stopped ranks have written. A checkpoint is due once more just before
    /// the stop signal, so a rank may have saved twice.
    #[track_caller]
    fn newest_save(&self, ranks: usize) -> KernelLogLine {
        let saves = self.logged("saved");
        let savers: BTreeSet<_> = saves.iter().map(|(subtask, ..)| subtask).collect();
        assert_eq!(savers.len(), ranks, "{saves:?}");
        for save in saves.iter().rev() {
            if saves.iter().filter(|other| other.1 == save.1).count() == ranks {
                return save.clone();
            }
        }
        panic!("the ranks have no step in common: {saves:?}");
    }

    #[track_caller]
    fn wait_for_explanation(&self, job: &str, part: &str) {
        self.wait_for(|| self.sh(&format!("dcctl explain {job}")).contains(part).then_some(()));
    }

    /// Submits an urgent script that runs until [`PreemptionCluster::finish`].
    fn submit_urgent(&self, options: &str) -> String {
        self.sh(&format!(
            "dcbatch --parsable -p urgent {options} --wrap 'until [ -e go ]; do sleep 0.1; done'"
        ))
    }

    /// Lets all jobs end, and returns these columns of a job's accounting.
    fn finish(&self, job: &str, columns: &str) -> String {
        self.sh("touch go");
        self.wait_for(|| self.sh("dcqueue -h").is_empty().then_some(()));
        self.sh(&format!("dcacct -nPX -j {job} -o {columns}"))
    }

    /// Removes the log and the file `go`, for the next case.
    fn clear(&self) {
        self.sh("rm go notes");
    }
}

#[test]
fn preempted_work_resumes_from_requested_checkpoints() {
    let Some(mut site) = PreemptionCluster::start(&linked_fixture("yielding")) else { return };

    // A script that is a kernel moves to the other node, as does one whose step has a directory.
    for command in ["./kernel", "dcrun --continue state -n 1 ./kernel"] {
        let job = site.sh(&format!("dcbatch --parsable -c 2 --wrap '{command}'"));
        let first = site.wait_for_logged("start", 1).remove(0).2;
        site.wait_for_explanation(&job, "queue urgent may preempt it: it saves on request");
        let urgent = site.submit_urgent(&format!("-w {first}"));
        let again = site.wait_for_logged("start", 2).remove(1);
        let saved = site.newest_save(1);
        assert!(again.1 == saved.1 && saved.1 > 0 && again.2 != first, "{saved:?} {again:?}");
        site.wait_for_explanation(&job, &format!("it was preempted once, by job {urgent}"));
        assert_eq!(site.finish(&job, "state,preemptions,preemptedby"), format!("completed|1|{urgent}"));
        let output = site.read(&format!("dc-{job}.out"));
        assert!(
            output.contains(&format!("dc: job {job} is preempted by job {urgent}; it starts again")),
            "{output}"
        );
        site.clear();
    }

    // One of three subtasks or tasks is preempted, and resumes at once on the free core. No restart is allowed.
    for (command, says) in [
        ("dcrun --detach --restarts 0 -n 3 ./kernel", "was preempted by job"),
        ("dcbatch --parsable -o dc-%A.out -a 1-3 --wrap ./kernel", "is preempted by job"),
    ] {
        let job = site.sh(command);
        let hosts: Vec<_> = site.wait_for_logged("start", 3).into_iter().map(|it| it.2).collect();
        let full = hosts.iter().find(|host| hosts.iter().filter(|it| it == host).count() == 2).unwrap();
        site.submit_urgent(&format!("-w {full}"));
        let again = site.wait_for_logged("start", 4).remove(3);
        let saved = site.newest_save(1);
        assert!((again.0, again.1) == (saved.0, saved.1) && again.2 != saved.2, "{saved:?} {again:?}");
        let books = site.finish(&job, "state,preemptions");
        assert!(books.lines().all(|it| it.starts_with("completed|")) && books.contains("|1"), "{books}");
        assert!(site.read(&format!("dc-{job}.out")).contains(says));
        site.clear();
    }

    // A worker's preemption does not count against its item.
    let worker = "read x; touch read; until [ -e go ]; do sleep 0.1; done; echo $x$x";
    site.sh("echo a >items");
    let dcrun =
        site.0.command(0, "dcrun").args("-w n1 -n 1 --restarts 0 --items items sh -c").arg(worker).start();
    site.wait_for(|| site.0.net.shared_dir().join("read").exists().then_some(()));
    let urgent = site.submit_urgent("-w n1 -c 2");
    site.wait_for_explanation(&urgent, " on 1 node\n");
    site.finish(&urgent, "state");
    assert_eq!(dcrun.finish().assert_status(0).stdout, "aa\n");
    site.sh("rm go");

    // A script that knows nothing of dc has the queue's grace for its own files, and an attached dcrun gets a line.
    let saves = "trap 'sleep 1; touch own; exit' TERM; touch ready; until [ -e go ]; do sleep 0.1; done";
    let job = site.sh(&format!("DC_GRACE=0.1 dcbatch --parsable -w n1 --wrap \"{saves}\""));
    let dcrun = site
        .0
        .command(0, "dcrun")
        .args("-w n1 -n 1 ./kernel")
        .env("NOTES", site.0.net.shared_dir().join("notes"))
        .start();
    site.wait_for_logged("start", 1);
    site.wait_for(|| site.0.net.shared_dir().join("ready").exists().then_some(()));
    let urgent = site.submit_urgent("-w n1 -c 2");
    dcrun.wait_for_stderr(&format!("is preempted by job {urgent}; it starts again"));
    site.wait_for_explanation(&urgent, " on 1 node\n");
    assert!(site.0.net.shared_dir().join("own").exists());
    assert_eq!(site.finish(&job, "state,restarts"), "completed|1");
    let _ = dcrun.finish().assert_status(0);
    site.clear();

    // A kernel that has saved once and never answers: the scheduler dies while it waits, and asks again.
    let waits = "echo | dcspool save --step 1; touch saved; until [ -e go ]; do sleep 0.1; done";
    let job = site.sh(&format!("dcbatch --parsable --no-requeue -w n1 -c 2 --wrap '{waits}'"));
    site.wait_for(|| site.0.net.shared_dir().join("saved").exists().then_some(()));
    let urgent = site.submit_urgent("-w n1");
    site.wait_for_explanation(&urgent, &format!("preempts job {job}: waits for the work there to save"));
    site.0.kill_dcsched();
    site.0.start_dcsched();
    site.wait_for_explanation(&job, &format!("it is asked to save, to make room for job {urgent}"));
    site.sh("sed -i s/10m/0s/ dc.toml; dcctl reload");
    site.wait_for_explanation(&job, "has ended with status 143");
    assert_eq!(site.finish(&job, "state,preemptedby"), format!("preempted|{urgent}"));
    site.0.assert_clean_shutdown();
}

#[test]
fn preempted_mpi_job_saves_a_checkpoint_set_and_resumes() {
    let Some(site) = mpi_fixture("mpi_yielding", "mpicc.mpich").and_then(|it| PreemptionCluster::start(&it))
    else {
        return;
    };
    let job = site.sh("dcrun --detach --restarts 0 -n 4 ./kernel");
    site.wait_for_logged("start", 4);
    let urgent = site.submit_urgent("-w n1");
    site.wait_for_explanation(&job, "waits for 4 cores at once");
    site.sh(&format!("dccancel {urgent}"));
    let starts = site.wait_for_logged("start", 8);
    let step = site.newest_save(4).1;
    assert!(step > 0 && starts[4..].iter().all(|it| it.1 == step), "{step} {starts:?}");
    assert_eq!(site.finish(&job, "state,preemptions"), "completed|1");
    assert!(site.read(&format!("dc-{job}.out")).contains(&format!("was preempted by job {urgent}")));
    site.0.assert_clean_shutdown();
}
