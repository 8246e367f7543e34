//! How many of the submitted jobs run at once.

use super::sites::{ComparedSites, run_on};
use crate::job_mix::MixJob;
use crate::table;
use crate::target::BenchTarget;
use serde_json::{Value, json};

/// A title, the commands that submit the jobs, and one that restores the site.
const CASES: [(&str, &str, &str); 10] = [
    ("much memory beside many cores", "hold 9 -p cpu -c1 --mem=50G; hold 18 -p cpu -c8 --mem=4G", ""),
    ("one A100 each", "hold 4 -p gpu --gres=gpu:a100:1 -c4 --mem=100G", ""),
    ("the same in a queue of all nodes", "hold 4 -p mixed --gres=gpu:a100:1 -c4 --mem=100G", ""),
    ("40 cores beside 1000 GiB", "hold 1 -p bigmem -c40 --mem=10G; hold 1 -p bigmem -c4 --mem=1000G", ""),
    ("-n 100 on 144 cores", "hold 1 -p cpu -n100", ""),
    (
        "-n 32, 12 cores free on each node",
        "for n in 2 3 4; do occupy -p cpu -w n$n -c$((16 * n - 12)); done; hold 1 -p cpu -n32",
        "",
    ),
    (
        "-n 60, the largest node drained",
        "scontrol update NodeName=n4 State=DRAIN Reason=bench >&2; hold 1 -p cpu -n60",
        "scontrol update NodeName=n4 State=RESUME >&2",
    ),
    (
        "small jobs, 1400 GiB, four GPUs",
        "hold 16 -p mixed -c8 --mem=32G; hold 1 -p mixed --mem=1400G; hold 1 -p mixed -c32 --gres=gpu:4",
        "",
    ),
    ("-c8 on 64 threads", "hold 10 -p shared -c8", ""),
    ("20 jobs sharing four GPUs", "hold 20 -p shared --gres=shard:1", ""),
];
const TARGET: BenchTarget = BenchTarget::at_most("cases in which dc runs fewer jobs", 0.0);

/// Returns the figures and the targets.
pub fn measure(sites: &ComparedSites, seeds: u64) -> (Value, Vec<Value>) {
    let mixes = (1..=seeds).map(|seed| {
        let lines = MixJob::draw_many(seed, 40)
            .into_iter()
            .map(|job| format!("hold 1 -p mixed {}\n", job.sbatch_options()));
        (format!("40 jobs of mix {seed}"), lines.collect(), "")
    });
    let cases = CASES.map(|(title, submit, restore)| (title.to_owned(), submit.to_owned(), restore));
    let (mut rows, mut all, mut fewer) = (Vec::new(), Vec::new(), 0);
    for (title, submit, restore) in cases.into_iter().chain(mixes) {
        let outputs = run_on(
            [&sites.dc, &sites.tuned_slurm],
            &format!("{submit}\ncount_running; cancel_all; {restore}"),
        );
        let [dc, slurm] = outputs.map(|count| count.trim().parse::<u32>().unwrap_or(0));
        fewer += u32::from(dc < slurm.max(1));
        all.push(json!({ "case": title, "dc": dc, "slurm": slurm }));
        rows.push(vec![title, dc.to_string(), slurm.to_string()]);
    }
    table::print(&["jobs that run at once", "dc", "Slurm"], &rows);
    (all.into(), vec![TARGET.check_and_print(fewer.into(), 0)])
}
