//! dc-preemption(7), on two hosts of two cores that keep their checkpoints to themselves. The kernels save on request
//! only, so a start from a step above 0 proves the request.

#![allow(clippy::unwrap_used)] // A test: what cannot be unwrapped fails it.

mod in_vain;
mod one_host;
mod own_ends;

use dc_integration::wait::within;
use dc_integration::{Cluster, DEADLINE, Plan, linked_fixture, mpi_fixture};
use std::fs;
use std::path::Path;

const QUEUES: &str =
    "[[queues]]\nname = 'main'\npreempt_grace = '10m'\n[[queues]]\nname = 'urgent'\npreempts = ['main']\n";

struct Site(Cluster);

/// Subtask, step and host.
type Note = (u32, u64, String);

impl Site {
    fn start(kernel: &Path) -> Option<Self> {
        let plan = Plan { tables: QUEUES.to_owned(), ..Plan::new(2, 2).lease_ms(20_000).keep("local") };
        let cluster = Cluster::start("preemption", plan)?;
        fs::copy(kernel, cluster.net.shared().join("kernel")).unwrap();
        Some(Self(cluster))
    }

    fn sh(&self, line: &str) -> String {
        let ask = self.0.ask(0, "sh").arg("-c").arg(line).env("DC_CHECKPOINT_INTERVAL", "9999");
        ask.env("NOTES", self.0.net.shared().join("notes")).run().ends_with(0).out.trim().to_owned()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.net.shared().join(name)).unwrap_or_default()
    }

    #[track_caller]
    fn until<T>(&self, look: impl FnMut() -> Option<T>) -> T {
        let story = || self.sh("dcqueue --all; tail -n 20 notes *.out; true") + &self.0.said();
        within(DEADLINE, look).unwrap_or_else(|| panic!("it did not happen\n{}", story()))
    }

    /// Waits for exactly `count` logged lines that start with `word`.
    #[track_caller]
    fn notes(&self, word: &str, count: usize) -> Vec<Note> {
        self.until(|| {
            let text = self.read("notes");
            let lines =
                text.lines().map(|line| line.split(' ').collect::<Vec<_>>()).filter(|it| it[0] == word);
            let notes: Vec<_> =
                lines.map(|it| (it[1].parse().unwrap(), it[4].parse().unwrap(), it[5].to_owned())).collect();
            (notes.len() == count).then_some(notes)
        })
    }

    #[track_caller]
    fn explains(&self, job: &str, part: &str) {
        self.until(|| self.sh(&format!("dcctl explain {job}")).contains(part).then_some(()));
    }

    /// Submits an urgent script that runs until [`PreemptionCluster::finish`].
    fn urgent(&self, options: &str) -> String {
        self.sh(&format!(
            "dcbatch --parsable -p urgent {options} --wrap 'until [ -e go ]; do sleep 0.1; done'"
        ))
    }

    /// Lets all jobs end, and returns these columns of a job's accounting.
    fn finish(&self, job: &str, columns: &str) -> String {
        self.sh("touch go");
        self.until(|| self.sh("dcqueue -h").is_empty().then_some(()));
        self.sh(&format!("dcacct -nPX -j {job} -o {columns}"))
    }

    /// Removes the log and the file `go`, for the next case.
    fn clear(&self) {
        self.sh("rm go notes");
    }
}

#[test]
fn scripts_steps_tasks_and_subtasks_go_on_from_the_checkpoints_that_they_were_asked_for() {
    let Some(mut site) = Site::start(&linked_fixture("yielding")) else { return };

    // A script that is a kernel moves to the other node, as does one whose step has a directory.
    for command in ["./kernel", "dcrun --continue state -n 1 ./kernel"] {
        let job = site.sh(&format!("dcbatch --parsable -c 2 --wrap '{command}'"));
        let first = site.notes("start", 1).remove(0).2;
        site.explains(&job, "queue urgent may preempt it: it saves on request");
        let urgent = site.urgent(&format!("-w {first}"));
        let (again, saved) = (site.notes("start", 2).remove(1), site.notes("saved", 1).remove(0));
        assert!(again.1 == saved.1 && saved.1 > 0 && again.2 != first, "{saved:?} {again:?}");
        site.explains(&job, &format!("it was preempted once, by job {urgent}"));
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
        let hosts: Vec<_> = site.notes("start", 3).into_iter().map(|it| it.2).collect();
        let full = hosts.iter().find(|host| hosts.iter().filter(|it| it == host).count() == 2).unwrap();
        site.urgent(&format!("-w {full}"));
        let (again, saved) = (site.notes("start", 4).remove(3), site.notes("saved", 1).remove(0));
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
        site.0.ask(0, "dcrun").words("-w n1 -n 1 --restarts 0 --items items sh -c").arg(worker).start();
    site.until(|| site.0.net.shared().join("read").exists().then_some(()));
    let urgent = site.urgent("-w n1 -c 2");
    site.explains(&urgent, "cores of 1 nodes");
    site.finish(&urgent, "state");
    assert_eq!(dcrun.finish().ends_with(0).out, "aa\n");
    site.sh("rm go");

    // A script that knows nothing of dc has the queue's grace for its own files, and an attached dcrun gets a line.
    let saves = "trap 'sleep 1; touch own; exit' TERM; touch ready; until [ -e go ]; do sleep 0.1; done";
    let job = site.sh(&format!("DC_GRACE=0.1 dcbatch --parsable -w n1 --wrap \"{saves}\""));
    let dcrun = site
        .0
        .ask(0, "dcrun")
        .words("-w n1 -n 1 ./kernel")
        .env("NOTES", site.0.net.shared().join("notes"))
        .start();
    site.notes("start", 1);
    site.until(|| site.0.net.shared().join("ready").exists().then_some(()));
    let urgent = site.urgent("-w n1 -c 2");
    dcrun.says(&format!("is preempted by job {urgent}; it starts again"));
    site.explains(&urgent, "cores of 1 nodes");
    assert!(site.0.net.shared().join("own").exists());
    assert_eq!(site.finish(&job, "state,restarts"), "completed|1");
    let _ = dcrun.finish().ends_with(0);
    site.clear();

    // A kernel that has saved once and never answers: the scheduler dies while it waits, and asks again.
    let waits = "echo | dcspool save --step 1; touch saved; until [ -e go ]; do sleep 0.1; done";
    let job = site.sh(&format!("dcbatch --parsable --no-requeue -w n1 -c 2 --wrap '{waits}'"));
    site.until(|| site.0.net.shared().join("saved").exists().then_some(()));
    let urgent = site.urgent("-w n1");
    site.explains(&urgent, &format!("preempts job {job}: waits for the work there to save"));
    site.0.kill_dcsched();
    site.0.start_dcsched();
    site.explains(&job, &format!("it is asked to save, to make room for job {urgent}"));
    site.sh("sed -i s/10m/0s/ dc.toml; dcctl reload");
    site.explains(&job, "has ended with status 143");
    assert_eq!(site.finish(&job, "state,preemptedby"), format!("preempted|{urgent}"));
    site.0.ends_clean();
}

#[test]
fn an_mpi_job_saves_as_a_set_and_goes_on_from_it() {
    let Some(site) = mpi_fixture("mpi_yielding", "mpicc.mpich").and_then(|it| Site::start(&it)) else {
        return;
    };
    let job = site.sh("dcrun --detach --restarts 0 -n 4 ./kernel");
    site.notes("start", 4);
    let urgent = site.urgent("-w n1");
    let step = site.notes("saved", 4)[0].1;
    site.explains(&job, "waits for 4 cores at once");
    site.sh(&format!("dccancel {urgent}"));
    let starts = site.notes("start", 8);
    assert!(step > 0 && starts[4..].iter().all(|it| it.1 == step), "{step} {starts:?}");
    assert_eq!(site.finish(&job, "state,preemptions"), "completed|1");
    assert!(site.read(&format!("dc-{job}.out")).contains(&format!("was preempted by job {urgent}")));
    site.0.ends_clean();
}
