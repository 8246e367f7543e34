//! Random jobs of all kinds under random rules: no limit is exceeded, and no promised start is missed.
//! `DC_SEEDS=n` runs n seeds from DC_SEED or 0 on.

use super::order::{parse_time_ns, policy_event, submit, update};
use dc_model::{JobId, NodeId, Tick};
use dc_test_support::random::{TestRng, count_from_env};
use dcsched::sim::site::{SECOND_NS, SimSite, SiteObservation, gpu_devices};
use dcsched_core::cluster::ClusterEvent;
use dcsched_core::cluster::latest_allowed_start;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const NODE_CORES: u64 = 4;
const NODE_GPUS: u64 = 2;
const KINDS: [&str; 12] = [
    "dcbatch",
    "dcbatch c=3 gib=4",
    "dcbatch N=2 c=2 gpus=1 gib=2",
    "dcbatch N=3 c=0",
    "dcbatch N=4 c=4",
    "dcrun n=9",
    "dcrun n=3 c=3",
    "dcrun n=5 array gib=3",
    "dcrun n=3 array c=2 gpus=1",
    "dcrun n=7 mpi",
    "dcrun n=3 mpi gpus=1 gib=4",
    "dcrun n=3 exclusive",
];

fn seeds(default_count: u64) -> Range<u64> {
    let first = count_from_env("DC_SEED", 0);
    first..first + count_from_env("DC_SEEDS", default_count)
}

fn new_site(rules: &str) -> SimSite {
    let mut site = SimSite::default();
    site.step(policy_event(rules));
    site.add_nodes(4, NODE_CORES as u32, &gpu_devices(NODE_GPUS as u32));
    site
}

fn submit_line(site: &mut SimSite, line: &str) -> Option<JobId> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let answer = submit(site, words[0], &words[1..]);
    Some(JobId(answer.strip_prefix("job ")?.split(':').next()?.parse().ok()?))
}

/// Advances time to each end of a subtask in turn, and lets `check` see the site then.
fn run_checked(site: &mut SimSite, until: Tick, mut check: impl FnMut(&SimSite)) {
    check(site);
    while site.now < until {
        let next = site.next_subtask_end().unwrap_or(until).clamp(site.now + 1, until);
        site.run_until(next);
        check(site);
    }
}

/// The value of a word such as `gpus=2` in the line of a job.
fn value_in<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    line.split(' ').find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
}

/// What jobs hold, counted from their lines and their cores, and not by the scheduler's counters.
#[derive(Default)]
struct Held {
    amounts: BTreeMap<&'static str, u64>,
    nodes: BTreeSet<NodeId>,
}

impl Held {
    fn add(&mut self, site: &SimSite, id: JobId, line: &str) {
        let number =
            |key, default| value_in(line, key).map_or(default, |value| value.parse::<u64>().unwrap());
        let mut nodes = site.core.tables().nodes_in_use(id);
        nodes.retain(|(_, cores)| *cores > 0);
        let node_count = nodes.len() as u64;
        let is_whole = line.contains("exclusive") || number("c", 1) == 0;
        let cores: u64 = nodes.iter().map(|(_, cores)| u64::from(*cores)).sum();
        let parts = if line.starts_with("dcbatch") { node_count } else { cores / number("c", 1) };
        let mut add = |name, amount| *self.amounts.entry(name).or_default() += amount;
        add("cores", if is_whole { node_count * NODE_CORES } else { cores });
        add("gpus", if is_whole { node_count * NODE_GPUS } else { parts * number("gpus", 0) });
        add("memory", parts * number("gib", 0));
        add("running", if line.contains("array") { parts } else { node_count.min(1) });
        self.nodes.extend(nodes.into_iter().map(|(node, _)| node));
        self.amounts.insert("nodes", self.nodes.len() as u64);
    }
}

#[derive(Debug)]
struct RandomLimit {
    /// The word that the lines of its jobs have; empty for the site's.
    word: &'static str,
    scope: &'static str,
    resource: &'static str,
    max: u64,
}

impl RandomLimit {
    fn new(word: &'static str, random: &mut TestRng) -> Self {
        let scopes: &[&str] = if word.starts_with("A=") {
            &["per_user", "total"]
        } else {
            &["per_user", "per_account", "total"]
        };
        let scope = scopes[random.below(scopes.len() as u64) as usize];
        let resources = [("cores", 14), ("gpus", 6), ("memory", 24), ("nodes", 3), ("running", 4)];
        let (resource, most) = resources[random.below(5) as usize];
        Self { word, scope, resource, max: 1 + random.below(most) }
    }

    fn to_toml(&self) -> String {
        let Self { scope, resource, max, .. } = self;
        if *resource == "memory" {
            format!("{scope}.memory = '{max}G'")
        } else {
            format!("{scope}.{resource} = {max}")
        }
    }

    /// Returns whether jobs hold all that the limit allows.
    fn check(&self, site: &SimSite, lines: &BTreeMap<JobId, String>, seed: u64) -> bool {
        let mut groups: BTreeMap<Option<&str>, Held> = BTreeMap::new();
        for (id, line) in lines.iter().filter(|(_, line)| line.contains(self.word)) {
            let group = match self.scope {
                "per_user" => value_in(line, "user"),
                "per_account" => value_in(line, "A"),
                _ => None,
            };
            groups.entry(group).or_default().add(site, *id, line);
        }
        let most = groups.values().map(|held| held.amounts[self.resource]).max().unwrap_or(0);
        let running = || lines.iter().filter(|(id, _)| !site.core.tables().nodes_in_use(**id).is_empty());
        assert!(
            most <= self.max,
            "DC_SEED={seed}: {most} under {self:?}: {:#?}",
            running().collect::<Vec<_>>()
        );
        most == self.max
    }
}

#[test]
fn no_random_limit_is_exceeded_and_all_admitted_jobs_end() {
    let mut times_reached = 0;
    for seed in seeds(20) {
        let mut random = TestRng::from_seed(seed);
        let limits = ["", "p=a ", "A=x ", "qos=q "].map(|word| RandomLimit::new(word, &mut random));
        let [of_site, of_queue, of_account, of_qos] = limits.each_ref().map(RandomLimit::to_toml);
        let mut site = new_site(&format!(
            "priority.overdue = '20m'\nlimits.{of_site}\nqueues = [{{ name = 'a', {of_queue} }}, {{ name = 'b' }}]\n\
             accounts = [{{ name = 'x', users = 'all', {of_account} }}, {{ name = 'y', users = 'all' }}]\n\
             qos = [{{ name = 'q', {of_qos} }}, {{ name = 'r' }}]"
        ));
        let mut lines = BTreeMap::new();
        for _ in 0..50 {
            let mut pick = |choices: &[&'static str]| choices[random.below(choices.len() as u64) as usize];
            let options = [&KINDS[..], &["p=a", "p=b"], &["A=x", "A=y"], &["qos=q", "qos=r"], &["", "t=9h"]]
                .map(&mut pick);
            let line =
                format!("{} user={} takes={}s", options.join(" "), random.below(3), 1 + random.below(600));
            lines.extend(submit_line(&mut site, &line).map(|id| (id, line)));
            if random.below(10) == 0 {
                let _ =
                    update(&mut site, &(1 + random.below(lines.len() as u64 + 1)).to_string(), &["requeue"]);
            }
            let until = site.now + random.below(200) * SECOND_NS;
            run_checked(&mut site, until, |site| {
                times_reached += limits.iter().filter(|limit| limit.check(site, &lines, seed)).count();
            });
        }
        site.run_until(parse_time_ns("5d"));
        for (id, line) in &lines {
            let has_ended = !matches!(site.core.tables().job(*id), Some(job) if job.status().is_none());
            assert!(
                has_ended,
                "DC_SEED={seed}: {line} under {limits:?}: {}",
                site.core.status().explain_job(*id)
            );
        }
    }
    assert!(times_reached > 0);
}

/// Jobs go by age alone here, so none overtakes another. Their kernels' histories predict far too little.
#[test]
fn no_promised_start_is_missed() {
    let mut promise_count = 0;
    for seed in seeds(20) {
        let mut random = TestRng::from_seed(seed);
        let depth = 1 + random.below(3);
        let mut site =
            new_site(&format!("priority = {{ size = 0, fair_share = 0, reservations = {depth} }}"));
        let mut lines = BTreeMap::new();
        let mut promises: BTreeMap<JobId, (Tick, String)> = BTreeMap::new();
        for _ in 0..40 {
            let kind = KINDS[random.below(KINDS.len() as u64) as usize];
            let limit_s = 60 + random.below(1800);
            let takes_s = [2, limit_s / 2, limit_s - 1, 2 * limit_s][random.below(4) as usize];
            let limit = if random.below(12) == 0 { String::new() } else { format!("t={limit_s}s") };
            let line = format!(
                "{kind} {limit} kernel={} user={} takes={takes_s}s",
                1 + random.below(2),
                random.below(3)
            );
            let id = submit_line(&mut site, &line).unwrap();
            lines.insert(id, format!("at {} s: {line}", site.now / SECOND_NS));
            site.step(ClusterEvent::Deadline);
            let until = site.now + SECOND_NS + random.below(400) * SECOND_NS;
            run_checked(&mut site, until, |site| {
                for id in lines.keys().filter(|id| site.core.tables().nodes_in_use(**id).is_empty()) {
                    if let Some(latest) =
                        latest_allowed_start(site.core.tables(), *id).filter(|latest| *latest < Tick::MAX)
                        && !matches!(promises.get(id), Some((earlier, _)) if *earlier <= latest)
                    {
                        let why =
                            format!("at {} s, {}", site.now / SECOND_NS, site.core.status().explain_job(*id));
                        promises.insert(*id, (latest, why));
                    }
                }
            });
        }
        site.run_until(parse_time_ns("5d"));
        for (id, (promise, why)) in &promises {
            let launch = site
                .observations
                .iter()
                .find(|(_, seen)| matches!(seen, SiteObservation::Launched(job, _) if job == id));
            let start = launch.unwrap().0;
            let [start_s, promise_s] = [start, *promise].map(|ns| ns / SECOND_NS);
            assert!(
                start <= *promise,
                "DC_SEED={seed}: job {id} starts at {start_s} s, not by {promise_s} s as promised {why}{lines:#?}\n{:?}",
                site.observations
            );
        }
        promise_count += promises.len();
    }
    assert!(promise_count > 0);
}
