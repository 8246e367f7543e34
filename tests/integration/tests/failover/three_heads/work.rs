//! Long jobs that run or wait until the test lets them end, and must never be disturbed.

use super::{output_of, read, script, write};
use dc_integration::cluster::field;
use dc_integration::hosts::HostProcess;
use dc_integration::ledger::LedgerEntry;
use dc_integration::{DEADLINE, FailoverCluster, built_path, workspace_root};

/// Processes that run from the start: the script, the two ranks of its first step, and the two of the dcrun.
const RUNNING: usize = 5;
/// Processes that start later: those of the script's second step, the dependent job and the held job.
const LATER: usize = 4;

/// A script that prints numbered lines until the end, and logs their count.
const PRINTS: &str = r#"begin attached
n=0
until [ -e end ]; do echo "$task $((n += 1))"; work 1; done
echo $n >lines.$task
end >/dev/null"#;

const STEPS: &str = "begin script
srun -n 2 sh early.sh & early=$!
work_until step
echo yes >stepping
srun -n 2 sh late.sh
wait $early
end";

pub struct LongJobs {
    dcrun: HostProcess,
    held: String,
    /// The ledger entries of the processes at their start.
    first: Vec<LedgerEntry>,
}

impl LongJobs {
    /// Submits the jobs by dcrun and Slurm's commands, and waits until all run that can.
    pub fn start(heads: &FailoverCluster) -> Self {
        let links = heads.command(0, workspace_root().join("tools/slurm-links")).arg(built_path("dcrun"));
        links.arg(heads.net.shared_dir().join("slurm")).run().assert_status(0);
        for name in ["early", "late", "after", "held"] {
            script(heads, name, &format!("begin {name}; work_until end; end"));
        }
        let submit = |name: &str, options: &str| {
            output_of(heads, &format!("sbatch --parsable -J {name} -o {name}.out {options} {name}.sh"))
        };
        script(heads, "script", STEPS);
        let id = submit("script", "-N 2 -n 4");
        submit("after", &format!("-d afterok:{id}"));
        let held = submit("held", "-H");
        let dcrun = heads.command(0, "dcrun").args("-q -N 2 -n 2 -J attached sh");
        let dcrun = dcrun.arg(script(heads, "attached", PRINTS)).start();
        let first =
            heads.wait_for("all to run", || Some(heads.ledger.entries()).filter(|all| all.len() == RUNNING));
        Self { dcrun, held, first }
    }

    /// Asserts that the first processes still exist, and that dcrun is attached.
    #[track_caller]
    pub fn assert_undisturbed(&self, heads: &FailoverCluster) {
        assert_eq!(self.dcrun.status(), None, "{}\n{}", self.dcrun.diagnostics(), heads.daemon_logs());
        for entry in &self.first {
            let host = heads.net.hosts().iter().find(|host| host.name() == entry.host).unwrap();
            let exists = host.outside_path(format!("/proc/{}", entry.pid)).exists();
            assert!(exists, "{entry:?} is gone\n{}\n{}", read(heads, "script.out"), heads.daemon_logs());
        }
    }

    /// Makes the script call srun for its second step.
    pub fn start_step(&self, heads: &FailoverCluster) {
        write(heads, "step", "");
        heads.wait_for("the second step", || (!read(heads, "stepping").is_empty()).then_some(()));
    }

    /// Lets all jobs end, and checks their processes, output and accounting.
    #[track_caller]
    pub fn finish(self, heads: &FailoverCluster) {
        self.assert_undisturbed(heads);
        self.start_step(heads);
        write(heads, "end", "");
        output_of(heads, &format!("scontrol release {}", self.held));
        assert_eq!(
            self.dcrun.wait_timeout(DEADLINE),
            Some(0),
            "{}\n{}",
            self.dcrun.diagnostics(),
            heads.daemon_logs()
        );
        for name in ["script", "after", "held", "attached"] {
            let rows = heads.wait_for(&format!("the end of {name}"), || {
                let rows: Vec<_> =
                    heads.accounting_rows()?.into_iter().filter(|row| row["name"] == name).collect();
                rows.iter().all(|row| !row["status"].is_null()).then_some(rows)
            });
            let is_right =
                rows.len() == 1 && field(&rows[0], "state") == "completed" && rows[0]["restarts"] == 0;
            assert!(
                is_right,
                "{name}: {rows:?}\n{}\n{}",
                read(heads, &format!("{name}.out")),
                heads.daemon_logs()
            );
        }

        // An entry has ended only if start and end were written with the same host and process id.
        let entries = heads.ledger.entries();
        let are_whole = entries.iter().all(|entry| entry.has_ended && entry.attempt == 1);
        assert!(are_whole && entries.len() == RUNNING + LATER, "{entries:#?}\n{}", heads.daemon_logs());
        heads.ledger.assert_consistent();

        let printed = self.dcrun.stdout_text();
        for rank in 0..2 {
            let count: u64 = read(heads, &format!("lines.{rank}")).trim().parse().unwrap();
            let lines: Vec<_> =
                printed.lines().filter_map(|line| line.strip_prefix(&format!("{rank} "))).collect();
            assert_eq!(
                lines,
                (1..=count).map(|number| number.to_string()).collect::<Vec<_>>(),
                "rank {rank}"
            );
        }
        let output = read(heads, "script.out");
        let mut results: Vec<_> = output.lines().filter_map(|line| line.strip_prefix("result of ")).collect();
        results.sort_unstable();
        assert_eq!(results, ["early 0", "early 1", "late 0", "late 1", "script 0"], "{output}");
    }
}
