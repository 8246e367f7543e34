//! The time until the last job of a mix ends. Only waiting for resources counts: the jobs are replayed in the order
//! in which they started, on the nodes that they had, each as early as these have room.

use super::sites::{ComparedSites, FIRST_NODE, run_on};
use crate::error::BenchError;
use crate::job_mix::{MIX_NODES, MixJob, MixResources};
use crate::table;
use crate::target::BenchTarget;
use dc_model::syntax::hostlist;
use serde_json::{Value, json};

const JOBS: usize = 200;
const NEVER_LATER_TARGET: BenchTarget = BenchTarget::at_most("dc / Slurm, the worst mix", 1.0);
const GAIN_TARGET: BenchTarget =
    BenchTarget::at_most("mixes above both 0.9 of Slurm and 1.05 of the bound", 0.0);

/// Parses a line such as `7 n[2-4] 8(x2),4` into the job's seconds, and what it had of each node.
fn parse_start(line: &str, jobs: &[MixJob]) -> Option<(u64, Vec<(usize, MixResources)>)> {
    let [index, nodes, cpus] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
    let (job, mut cores) = (jobs.get(index.parse::<usize>().ok()?)?, Vec::<u64>::new());
    for run in cpus.split(',') {
        let (each, times) = run.trim_end_matches(')').split_once("(x").unwrap_or((run, "1"));
        cores.resize(cores.len() + times.parse::<usize>().ok()?, each.parse().ok()?);
    }
    let holding = |(name, cores): (&String, &u64)| {
        let node = name.strip_prefix('n')?.parse::<usize>().ok()?.checked_sub(FIRST_NODE)?;
        Some((node, job.per_task.map(|amount| amount * cores / job.per_task[0])))
    };
    let holdings = hostlist::parse(nodes, 64).ok()?.iter().zip(&cores).map(holding).collect::<Option<_>>()?;
    (cores.iter().sum::<u64>() == job.tasks * job.per_task[0]).then_some((job.seconds, holdings))
}

/// `None` unless every job has started once, with the cores that it asked for.
fn replayed_seconds(starts: &str, jobs: &[MixJob]) -> Option<u64> {
    let (mut now, mut held) = (0, Vec::<(u64, usize, MixResources)>::new());
    for line in starts.lines() {
        let (seconds, holdings) = parse_start(line, jobs)?;
        for (node, needed) in &holdings {
            let size = MIX_NODES.get(*node)?;
            let running = |now| held.iter().filter(move |it| it.0 > now && it.1 == *node);
            while (0..3).any(|at| running(now).map(|it| it.2[at]).sum::<u64>() + needed[at] > size[at]) {
                now = running(now).map(|it| it.0).min()?;
            }
        }
        held.extend(holdings.into_iter().map(|(node, amounts)| (now + seconds, node, amounts)));
    }
    held.iter().map(|it| it.0).max().filter(|_| starts.lines().count() == jobs.len())
}

/// The time for which the scarcest resource is needed, if none of it is ever idle.
fn lower_bound_seconds(jobs: &[MixJob]) -> u64 {
    let of_resource = |at: usize| {
        let needed: u64 = jobs.iter().map(|job| job.tasks * job.per_task[at] * job.seconds).sum();
        needed.div_ceil(MIX_NODES.iter().map(|node| node[at]).sum())
    };
    (0..3).map(of_resource).fold(0, u64::max)
}

/// Returns the figures and the targets.
pub fn measure(sites: &ComparedSites, seeds: u64) -> Result<(Value, Vec<Value>), BenchError> {
    let (mut rows, mut all, mut worst, mut misses) = (Vec::new(), Vec::new(), 0.0, 0);
    for seed in 1..=seeds {
        let jobs = MixJob::draw_many(seed, JOBS);
        let line = |(index, job): (usize, &MixJob)| {
            format!("timed {index} {} {}\n", job.seconds, job.sbatch_options())
        };
        let all_sites = [&sites.dc, &sites.slurm, &sites.tuned_slurm];
        let submit: String = jobs.iter().enumerate().map(line).collect();
        run_on(all_sites, &format!(": >starts; occupy -p mixed -N{} --exclusive\n{submit}", MIX_NODES.len()));
        let [dc, slurm, tuned] =
            run_on(all_sites, "scancel -n other; wait_until_empty; cat starts").map(|starts| {
                replayed_seconds(&starts, &jobs).ok_or_else(|| BenchError::Failed {
                    program: format!("mix {seed}"),
                    how: "did not run as submitted".into(),
                    words: starts.replace('\n', "; "),
                })
            });
        let times @ [dc, slurm, tuned, bound] = [dc?, slurm?, tuned?, lower_bound_seconds(&jobs)];
        worst = f64::max(worst, dc as f64 / slurm as f64);
        misses += u32::from(10 * dc > 9 * slurm && 100 * dc > 105 * bound);
        all.push(
            json!({ "seed": seed, "dc_s": dc, "slurm_s": slurm, "tuned_slurm_s": tuned, "bound_s": bound }),
        );
        rows.push([format!("mix {seed}")].into_iter().chain(times.map(|it| it.to_string())).collect());
    }
    table::print(&["seconds for 200 jobs", "dc", "Slurm", "with bf_interval=1", "lower bound"], &rows);
    Ok((
        all.into(),
        vec![NEVER_LATER_TARGET.check_and_print(worst, 2), GAIN_TARGET.check_and_print(misses.into(), 0)],
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_keeps_order_and_nodes() {
        let job = |tasks, gib, seconds| MixJob { tasks, per_task: [1, gib, 0], seconds };
        let jobs = [job(1, 120, 5), job(32, 1, 2), job(1, 1, 4)];
        assert_eq!(replayed_seconds("0 n2 1\n1 n[2-3] 16(x2)\n2 n4 1", &jobs), Some(9));
        assert_eq!(replayed_seconds("0 n2 1\n1 n[2-3] 8,24\n2 n4 1", &jobs), Some(5));
        assert_eq!(replayed_seconds("0 n2 1", &jobs), None);
    }
}
