//! Long jobs that run or wait until the test lets them end, and must never be disturbed.

use super::{out, read, script, write};
use dc_integration::cluster::field;
use dc_integration::hosts::Inside;
use dc_integration::ledger::Entry;
use dc_integration::{DEADLINE, Heads, built, root};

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

pub struct Work {
    dcrun: Inside,
    held: String,
    /// The ledger entries of the processes at their start.
    first: Vec<Entry>,
}

impl Work {
    /// Submits the jobs by dcrun and Slurm's commands, and waits until all run that can.
    pub fn begin(heads: &Heads) -> Self {
        let links = heads.ask(0, root().join("tools/slurm-links")).arg(built("dcrun"));
        links.arg(heads.net.shared().join("slurm")).run().ends_with(0);
        for name in ["early", "late", "after", "held"] {
            script(heads, name, &format!("begin {name}; work_until end; end"));
        }
        let submit = |name: &str, options: &str| {
            out(heads, &format!("sbatch --parsable -J {name} -o {name}.out {options} {name}.sh"))
        };
        script(heads, "script", STEPS);
        let id = submit("script", "-N 2 -n 4");
        submit("after", &format!("-d afterok:{id}"));
        let held = submit("held", "-H");
        let dcrun = heads.ask(0, "dcrun").words("-q -N 2 -n 2 -J attached sh");
        let dcrun = dcrun.arg(script(heads, "attached", PRINTS)).start();
        let first =
            heads.until("all to run", || Some(heads.ledger.entries()).filter(|all| all.len() == RUNNING));
        Self { dcrun, held, first }
    }

    /// Asserts that the first processes still exist, and that dcrun is attached.
    #[track_caller]
    pub fn is_undisturbed(&self, heads: &Heads) {
        assert_eq!(self.dcrun.status(), None, "{}\n{}", self.dcrun.said(), heads.said());
        for entry in &self.first {
            let host = heads.net.hosts().iter().find(|host| host.name() == entry.host).unwrap();
            let exists = host.outside(format!("/proc/{}", entry.pid)).exists();
            assert!(exists, "{entry:?} is gone\n{}\n{}", read(heads, "script.out"), heads.said());
        }
    }

    /// Makes the script call srun for its second step.
    pub fn begin_step(&self, heads: &Heads) {
        write(heads, "step", "");
        heads.until("the second step", || (!read(heads, "stepping").is_empty()).then_some(()));
    }

    /// Lets all jobs end, and checks their processes, output and accounting.
    #[track_caller]
    pub fn finish(self, heads: &Heads) {
        self.is_undisturbed(heads);
        self.begin_step(heads);
        write(heads, "end", "");
        out(heads, &format!("scontrol release {}", self.held));
        assert_eq!(self.dcrun.ends_within(DEADLINE), Some(0), "{}\n{}", self.dcrun.said(), heads.said());
        for name in ["script", "after", "held", "attached"] {
            let rows = heads.until(&format!("the end of {name}"), || {
                let rows: Vec<_> = heads.books()?.into_iter().filter(|row| row["name"] == name).collect();
                rows.iter().all(|row| !row["status"].is_null()).then_some(rows)
            });
            let is_right =
                rows.len() == 1 && field(&rows[0], "state") == "completed" && rows[0]["restarts"] == 0;
            assert!(is_right, "{name}: {rows:?}\n{}\n{}", read(heads, &format!("{name}.out")), heads.said());
        }

        // An entry has ended only if start and end were written with the same host and process id.
        let entries = heads.ledger.entries();
        let are_whole = entries.iter().all(|entry| entry.has_ended && entry.attempt == 1);
        assert!(are_whole && entries.len() == RUNNING + LATER, "{entries:#?}\n{}", heads.said());
        heads.ledger.is_right();

        let printed = self.dcrun.out();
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
