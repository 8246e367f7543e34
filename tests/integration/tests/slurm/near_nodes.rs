//! Nodes that are near each other, on six nodes in two racks that have joined in a mixed order.

use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::until;
use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Output;

const TABLES: &str = r#"lease = "60s"
[priority]
switch_wait_max = "1h"
[[nodes]]
name = "n[1-6]"
speed = 1
[[switches]]
name = "a"
nodes = "n[1-3]"
[[switches]]
name = "b"
nodes = "n[4-6]"
"#;

struct Racks(OneHostCluster);

impl Racks {
    fn start() -> Self {
        let mut cluster = OneHostCluster::without_nodes();
        cluster.kill_dcsched();
        cluster.configure(TABLES);
        cluster.start_dcsched();
        for (count, name) in (1..).zip(["n6", "n1", "n3", "n5", "n2", "n4"]) {
            cluster.spawn("dcd", &["--name", name]);
            until(name, || {
                (cluster.json_rows("dcinfo", &["-t", "up"], "nodes").len() == count).then_some(())
            });
        }
        Self(cluster)
    }

    /// Runs one of Slurm's commands, whose words are separated by blanks.
    fn run(&self, line: &str) -> Output {
        let words: Vec<_> = line.split(' ').collect();
        self.0.command("dcrun", &words[1..]).arg0(words[0]).output().unwrap()
    }

    #[track_caller]
    fn output(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Submits a script that holds whole nodes until it is cancelled.
    fn hold(&self, options: &str) -> String {
        fs::write(self.0.path("hold"), "#!/bin/sh\nexec sleep 600\n").unwrap();
        self.output(&format!("sbatch --parsable -o /dev/null --exclusive {options} hold"))
    }

    fn wait_for_nodes(&self, job: &str) -> String {
        let line = format!("squeue -h -t R -j {job} -o %N");
        until("the job's start", || Some(self.output(&line)).filter(|nodes| !nodes.is_empty()))
    }

    fn cancel_all(&self) {
        self.output("scancel --me");
        until("an empty queue", || self.output("squeue -h").is_empty().then_some(()));
    }
}

#[test]
fn jobs_get_neighbours_and_wait_for_what_they_demand() {
    let racks = Racks::start();
    assert_eq!(racks.output("salloc -Q -N3 printenv SLURM_JOB_NODELIST"), "n[1-3]");
    until("an empty queue", || racks.output("squeue -h").is_empty().then_some(()));

    let blockers = ["n2", "n5"].map(|node| racks.hold(&format!("-w {node}")));
    for job in &blockers {
        racks.wait_for_nodes(job);
    }
    let spread = racks.output("srun -Q -N4 --switches=1@0:01 printenv SLURM_JOB_NODELIST");
    assert_eq!(spread.lines().next(), Some("n[1,3-4,6]"));

    let job = racks.hold("-N3 --contiguous --switches=1@2-0");
    assert_eq!(racks.output(&format!("squeue -h -j {job} -o %t/%O")), "PD/1");
    let shown = racks.output(&format!("scontrol show job {job}"));
    assert!(shown.contains("Contiguous=1") && shown.contains("Switches=1@01:00:00"), "{shown}");
    racks.output(&format!("scancel {}", blockers[1]));
    assert_eq!(racks.wait_for_nodes(&job), "n[4-6]");

    for (options, text) in [
        ("-N4 -x n3 --contiguous", "leave out --contiguous"),
        ("--switches=few", "wanted COUNT or COUNT@TIME"),
        ("--switches=1@soon", "not a time"),
    ] {
        let refused = racks.run(&format!("sbatch {options} hold"));
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && error.contains(text), "{options}: {error}");
    }
    racks.cancel_all();
}
