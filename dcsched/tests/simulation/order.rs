//! The order of jobs in the real core: a transcript for each rule of dc-queues(7), and replays of workloads.
//!
//! A transcript in `order/` is a dc.toml, then commands after `>`, each followed by what happens. Time begins
//! on Monday, 2027-03-01, at 00:00. `DC_REWRITE=1` writes the transcripts anew.

use dc_model::cluster::{
    Change, ClusterRecord, Hold, MoveCause, PolicyChange, PolicyOptionTexts, ResourceRequest, SchedulingInfo,
};
use dc_model::syntax::timespec;
use dc_model::{GresCounts, JobId, LaunchStage, NodeId, Outcome, TimeSpec};
use dcsched::sim::site::preempt::{PreemptionAssumptions, VictimRecovery, preemption_losses};
use dcsched::sim::site::replay::{ReplayScheduler, ReplayStatistics, start_times};
use dcsched::sim::site::{
    SECOND_NS, SimCheckpointing, SimSite, SiteJobWorkload, SiteObservation, gpu_devices, model,
    script_request, swf,
};
use dcsched::site_policy::SitePolicy;
use dcsched_core::cluster::{ClusterEvent, ControlEvent, SchedulingPolicy};
use dcsched_core::cluster::{
    check_change, fair_share_rows, find_stuck_job, license_rows, policy_warnings, queue_rows, site_info,
    time_limit_warning,
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn parse_time_ns(time: &str) -> u64 {
    timespec::parse(time).unwrap().unwrap().ms * 1_000_000
}

pub(super) fn policy_event(text: &str) -> ClusterEvent {
    let config =
        dc_config::SiteConfig::parse("/dc.toml".as_ref(), text.as_bytes(), &Default::default()).unwrap();
    SitePolicy::from_config(&config).into_cluster_event(
        &jiff::civil::date(2027, 3, 1).to_zoned_datetime(jiff::tz::TimeZone::UTC).unwrap(),
        0,
    )
}

fn texts<'a>(value: impl Fn(&str) -> Option<&'a str>) -> PolicyOptionTexts<'a> {
    let [queue, account, constraint, qos, reservation, licenses] =
        ["p", "A", "C", "qos", "reservation", "L"].map(value);
    PolicyOptionTexts { queue, account, constraint, qos, reservation, licenses }
}

/// `takes` is the true time of a subtask; jobs with the same `kernel` number share their history. A kernel writes a checkpoint
/// `every` so often, and one on request in the time `saves`. A `typo` is in the `output` path or in the script.
/// The other keys are named after the options of dcrun and dcbatch.
pub(super) fn submit(site: &mut SimSite, command: &str, words: &[&str]) -> String {
    let keys: BTreeMap<_, _> = words.iter().map(|word| word.split_once('=').unwrap_or((word, "1"))).collect();
    let number = |key, default: u32| keys.get(key).map_or(default, |value| value.parse().unwrap());
    let time_limit_ns = keys.get("t").copied().map(parse_time_ns);
    let mut work = SiteJobWorkload {
        cells: number("cells", 1).into(),
        mem_bytes: u64::from(number("gib", 0)) << 30,
        is_mpi: keys.contains_key("mpi"),
        ranks_min: number("least", 0),
        is_array: keys.contains_key("array"),
        saving: SimCheckpointing {
            every_ns: keys.get("every").copied().map(parse_time_ns),
            on_request_ns: keys.get("saves").copied().map(parse_time_ns),
            needs_sigkill: keys.contains_key("stubborn"),
            ..SimCheckpointing::default()
        },
        forced_outcome: keys.get("typo").map(|place| match *place {
            "output" => Outcome::NotLaunched { stage: LaunchStage::Files, errno: 2 },
            _ => Outcome::Exited(127),
        }),
        ..SiteJobWorkload::single_subtask(parse_time_ns(keys["takes"]))
    };
    let mut wants = script_request(number("N", 1), number("c", 1), time_limit_ns);
    let holds = std::sync::Arc::make_mut(wants.own_allocation.as_mut().unwrap());
    holds.nodes.only.extend(keys.get("w").map(|name| (*name).to_owned()));
    holds.resources = GresCounts::from_devices(&gpu_devices(number("gpus", 0)));
    if command == "dcrun" {
        work.gpus = number("gpus", 0);
        (work.subtasks, work.cores) = (number("n", 1), number("c", 1));
        wants = ResourceRequest {
            time_limit_ns,
            allocation: keys.get("in").map(|id| parse_job(id)),
            ..ResourceRequest::default()
        };
        wants.nodes.exclusive = keys.contains_key("exclusive");
        wants.nodes.nodes_min = number("nodes", 0);
        wants.nodes.except.extend(keys.get("x").map(|name| (*name).to_owned()));
    }
    (wants.scheduling, wants.policy) = texts(|key| keys.get(key).copied()).parse().unwrap();
    wants.time_min_ns = keys.get("time-min").copied().map(parse_time_ns);
    wants.nice = number("nice", 0).cast_signed();
    wants.no_requeue = keys.contains_key("no-requeue");
    wants.allows_moves = keys.contains_key("requeue");
    wants.scheduling.kernel = number("kernel", 0).into();
    let mut answer = String::new();
    for _ in 0..number("times", 1) {
        answer = match site.submit(number("user", 1), wants.clone(), work) {
            Ok(id) => match time_limit_warning(
                site.core.tables(),
                site.core.tables().job(id).unwrap().resource_request(),
            ) {
                Some(warning) => format!("job {id}: {warning}"),
                None => format!("job {id}"),
            },
            Err(why) => format!("refused: {why}"),
        };
    }
    answer
}

pub(super) fn update(site: &mut SimSite, jobs: &str, words: &[&str]) -> Result<(), String> {
    let value = |key| words.iter().find_map(|word| word.strip_prefix(key));
    let (ticket, policy) =
        texts(|key| words.iter().find_map(|it| it.strip_prefix(key)?.strip_prefix('='))).parse()?;
    let policy = policy.unwrap_or_default();
    let policy = PolicyChange {
        qos: value("qos=").map(str::to_owned),
        reservation: value("reservation=").map(str::to_owned),
        licenses: value("L=").map(|_| policy.licenses.clone()),
        queues: Some(policy.queues.clone()).filter(|queues| !queues.is_empty()),
        ..PolicyChange::default()
    };
    let policy = Some(Box::new(policy)).filter(|it| **it != PolicyChange::default());
    let change = Change {
        ticket: Some(ticket).filter(|it| *it != SchedulingInfo::default() || policy.is_some()),
        policy,
        requeue: words.contains(&"requeue"),
        top_rank: words.iter().find(|word| **word == "top").map(|_| 0),
        time_limit_ns: value("t=").map(parse_time_ns),
        held: value("held=").map(|it| if it == "yes" { Hold::ByUser } else { Hold::No }),
        ..Change::default()
    };
    let jobs: Vec<JobId> = jobs.split(',').map(parse_job).collect();
    jobs.iter().try_for_each(|job| check_change(site.core.tables(), *job, &change))?;
    site.core.check_transfers(&jobs.iter().map(|job| (*job, change.clone())).collect::<Vec<_>>())?;
    jobs.into_iter()
        .for_each(|job| site.step(ClusterEvent::Change { job, change: Box::new(change.clone()) }));
    Ok(())
}

fn shares(site: &SimSite) -> String {
    let hours = |ms: u64| ms as f64 / 3.6e6;
    let rows = fair_share_rows(site.core.tables()).into_iter().map(|it| {
        let name = it.user.map_or(it.account, |(uid, _)| format!("user {uid}"));
        format!("{name}: {:.1} core-hours, {:.1} recent\n", hours(it.total_ms), hours(it.recent_ms))
    });
    rows.collect()
}

fn play_transcript(transcript: &str) -> String {
    let (head, commands) = transcript.split_at(transcript.find("\n> ").unwrap() + 1);
    let (mut site, mut out, mut config) = (SimSite::default(), head.to_owned(), head.to_owned());
    site.journal = Some(Vec::new());
    site.step(policy_event(&config));
    for line in commands.lines().filter(|line| line.starts_with(['>', '#'])) {
        let words: Vec<&str> = line.strip_prefix("> ").unwrap_or_default().split_whitespace().collect();
        let mut answer = String::new();
        match words[..] {
            [] => {}
            ["nodes", count, "x", cores, ref more @ ..] => {
                let devices = gpu_devices(
                    more.first().map_or(0, |it| it.strip_prefix("gpus=").unwrap().parse().unwrap()),
                );
                site.add_nodes(count.parse().unwrap(), cores.parse().unwrap(), &devices);
            }
            ["gpu-node", name, "x", cores] => {
                let cores = cores.parse().unwrap();
                site.add_node(name, dc_model::Topology::uniform(cores, cores, cores), &gpu_devices(1));
            }
            ["update", jobs, ..] => answer = update(&mut site, jobs, &words[2..]).err().unwrap_or_default(),
            [command @ ("dcrun" | "dcbatch"), ..] => answer = submit(&mut site, command, &words[1..]),
            ["wait", time] => site.run_until(site.now + parse_time_ns(time)),
            ["skip", time] => {
                site.run_until(site.now + parse_time_ns(time));
                site.observations.clear();
            }
            [command @ ("suspend" | "continue"), job] => {
                let is_suspended = command == "suspend";
                let event = match job.split_once('_') {
                    Some((array, index)) => {
                        let tasks = dc_model::job::Array::parse(index).unwrap();
                        ControlEvent::SuspendTasks { job: parse_job(array), tasks, is_suspended }
                    }
                    None => ControlEvent::Suspend { job: parse_job(job), is_suspended },
                };
                site.step(ClusterEvent::Control(event));
            }
            ["cancel", job] => site.step(ClusterEvent::Cancel { jobs: vec![parse_job(job)] }),
            [command @ ("drain" | "move" | "resume"), ref names @ ..] => {
                let nodes: Vec<_> =
                    names.iter().map(|name| site.core.tables().node_by_name(name).unwrap()).collect();
                for &node in &nodes {
                    site.step(ClusterEvent::Drain {
                        node,
                        drain: command != "resume",
                        reason: String::new(),
                    });
                }
                if command == "move" {
                    site.step(ClusterEvent::MoveJobs { nodes: nodes.clone() });
                    answer = site.core.status().drain_outcomes(&nodes).join("\n");
                }
            }
            ["limit", job] => {
                let ns = site.core.tables().job(parse_job(job)).unwrap().time_limit_ns();
                answer = ns.map_or("none".to_owned(), |ns| TimeSpec { ms: ns / 1_000_000 }.to_string());
            }
            ["why", job] => answer = site.core.status().pending_reason_text(parse_job(job)),
            ["explain", job] => answer = site.core.status().explain_job(parse_job(job)),
            ["queue", job] => answer = site.core.tables().queue_label(parse_job(job)),
            ["licenses"] => {
                let rows = license_rows(site.core.tables()).into_iter();
                answer = rows.map(|it| format!("{}: {} of {}\n", it.name, it.used, it.total)).collect();
            }
            ["gpu-hours"] => {
                answer = format!(
                    "{:?}",
                    site_info(site.core.tables())
                        .share_gpu_ms
                        .iter()
                        .map(|ms| ms / 3_600_000)
                        .collect::<Vec<_>>()
                );
            }
            ["warnings"] => answer = policy_warnings(site.core.tables()).join("\n"),
            ["shares"] => answer = shares(&site),
            ["restart"] => site.restart(policy_event(&config)).unwrap(),
            ["reload", "with", new, "for", old] => {
                config = config.replace(old, new);
                site.step(policy_event(&config));
            }
            _ => panic!("no such command: {line}"),
        }
        site.step(ClusterEvent::Deadline);
        assert_eq!(
            find_stuck_job(site.core.tables(), site.now),
            None,
            "a wait raises the alarm for idle cores:\n{out}{line}"
        );
        out.extend([line].into_iter().chain(answer.lines()).map(|line| format!("{line}\n")));
        for same in std::mem::take(&mut site.observations).chunk_by(|a, b| a == b) {
            let (at, count) = (TimeSpec { ms: same[0].0 / 1_000_000 }, same.len());
            out += &match same[0].1 {
                SiteObservation::Launched(job, node) => format!("{at} job {job} starts {count} on n{node}\n"),
                SiteObservation::Asked(job) => format!("{at} job {job} is asked to save {count}\n"),
                SiteObservation::Preempted(job, by) => format!("{at} job {job} stops {count} for job {by}\n"),
                SiteObservation::Moved(job, MoveCause::Drain) => {
                    format!("{at} job {job} stops {count} to move\n")
                }
                SiteObservation::Moved(job, MoveCause::GapEnd) => format!("{at} job {job} leaves its gap\n"),
                SiteObservation::Ended(_, 0) => continue,
                SiteObservation::Ended(job, status) => format!("{at} job {job} ends with status {status}\n"),
            };
        }
    }
    out
}

#[test]
fn job_order_matches_transcripts() {
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/simulation/order")).unwrap() {
        let path = entry.unwrap().path();
        let wanted = std::fs::read_to_string(&path).unwrap();
        let found = play_transcript(&wanted);
        if std::env::var_os("DC_REWRITE").is_some() {
            std::fs::write(&path, found).unwrap();
        } else {
            assert!(found == wanted, "{} went like this:\n{found}", path.display());
        }
    }
}

fn trace(processors: u32, jobs: &[[u32; 4]]) -> String {
    let line = |[at, takes, guess, width]: &[u32; 4]| {
        format!("1 {at} -1 {takes} {width} -1 -1 -1 {guess} -1 1 1 1 1 1 1 -1 -1\n")
    };
    format!("; MaxProcs: {processors}\n{}", jobs.iter().map(line).collect::<String>())
}

/// The third job ends before the second can start, the fourth takes a spare processor, the fifth would delay it.
#[test]
fn schedulers_match_start_times_of_worked_example() {
    let jobs = [[0, 100, 100, 3], [1, 50, 50, 5], [2, 10, 90, 1], [3, 500, 500, 1], [4, 10, 200, 1]];
    let trace = swf::parse(&trace(6, &jobs)).unwrap();
    let of = |scheduler| start_times(&trace, scheduler, &SchedulingPolicy::default()).unwrap();
    assert_eq!(of(ReplayScheduler::Fcfs), [0, 100, 100, 110, 150]);
    assert_eq!(of(ReplayScheduler::Easy), [0, 100, 2, 3, 150]);
    assert_eq!(of(ReplayScheduler::Dc), of(ReplayScheduler::Easy));
    let ReplayStatistics { mean_wait, longest_wait, slowdown } =
        ReplayStatistics::from_starts(&trace, &of(ReplayScheduler::Easy));
    assert_eq!(format!("{mean_wait:.1} {longest_wait} {slowdown:.3}"), "49.0 146 4.316");
}

#[test]
fn swf_parser_names_the_invalid_line() {
    let text = trace(4, &[[7, 100, 60, 2], [9, 0, 50, 1]]);
    let read = swf::parse(&text.replace('\n', "\r\n")).unwrap();
    assert_eq!(
        (read.processors, read.skipped, read.jobs[0].submitted, read.jobs[0].time_limit),
        (4, 1, 0, 100)
    );
    for bad in ["1,5", "nan", "1e30", "1 1"] {
        assert!(swf::parse(&text.replace("100", bad)).unwrap_err().starts_with("line 2: "), "{bad}");
    }
}

/// A crash after the end was reported must not lose the charge.
#[test]
fn a_job_is_charged_before_its_end_is_journalled() {
    let mut site = SimSite::default();
    site.journal = Some(Vec::new());
    site.add_nodes(1, 1, &[]);
    submit(&mut site, "dcbatch", &["takes=5s"]);
    site.run_until(parse_time_ns("10s"));
    let mut before =
        site.journal.iter().flatten().take_while(|it| !matches!(it, ClusterRecord::JobOver { .. }));
    assert!(
        before.any(|it| matches!(it, ClusterRecord::Charged { consumed, .. } if consumed.total_ms == 5000))
    );
}

/// One small month, which gains 24 %. The benchmark `order` holds the mean of ten months to the target of 30 %.
#[test]
fn simulated_month_starves_no_job_and_beats_easy_backfill() {
    let trace = swf::parse(&model::synthetic_month(1, 16)).unwrap();
    assert_eq!(trace.jobs.iter().map(|job| job.user).collect::<BTreeSet<_>>().len(), 200);
    let [easy, dc] = [ReplayScheduler::Easy, ReplayScheduler::Dc].map(|it| {
        ReplayStatistics::from_starts(&trace, &start_times(&trace, it, &SchedulingPolicy::default()).unwrap())
    });
    println!("{} jobs: {easy:?} {dc:?}", trace.jobs.len());
    assert!(dc.mean_wait < 0.8 * easy.mean_wait && dc.slowdown < 0.5 * easy.slowdown);
    assert!(2 * dc.longest_wait < 3 * easy.longest_wait);
}

/// Random jobs with features, QOS, a reservation, licenses, GPUs and several queues; some are cancelled or requeued.
/// What runs is counted apart from the core's tallies.
#[test]
fn site_rules_hold_for_random_jobs() {
    const RULES: &str = "priority.overdue = '20m'\nlimits.gpus = 4\n\
        nodes = [{ name = 'n[1-2]', features = ['a'] }, { name = 'n[3-4]', features = ['b'] }]\n\
        queues = [{ name = 'x', nodes = 'n[1-3]' }, { name = 'y', nodes = 'n[2-4]', priority = 9 }]\n\
        qos = [{ name = 'few', running_per_user = 2 }]\n\
        licenses = [{ name = 'l', count = 3 }, { name = 'm', count = 2 }]\n\
        reservations = [{ name = 'r', nodes = 'n2', from = '2027-03-01 00:30', until = '2027-03-01 00:50', users = [0] }]";
    let kinds = [
        "dcrun n=6",
        "dcrun n=5 array",
        "dcrun n=3 array c=2 gpus=1",
        "dcrun n=3 mpi gpus=1 t=9m",
        "dcrun n=4 gpus=2",
        "dcbatch t=4m",
        "dcbatch N=2 c=3 t=5m",
        "dcbatch c=0",
        "dcbatch N=2 gpus=1",
    ];
    for seed in 0..8 {
        let (mut site, mut random) = (SimSite::default(), dc_test_support::random::TestRng::from_seed(seed));
        let mut pick = |count: usize| random.below(count as u64) as usize;
        site.step(policy_event(RULES));
        site.add_nodes(4, 4, &gpu_devices(2));
        for n in 1..=80 {
            let mut line = format!("{} user={} takes={}s", kinds[pick(kinds.len())], pick(3), 1 + pick(200));
            for options in [
                &["", "p=y", "p=x,y", "p=y,x"][..],
                &["", "", "C=a", "C=[a|b]"],
                &["", "qos=few"],
                &["", "L=l", "L=l:3", "L=m,l:2"],
                &["", "", "", "reservation=r"],
            ] {
                line = format!("{line} {}", options[pick(options.len())]);
            }
            let words: Vec<_> = line.split_whitespace().collect();
            submit(&mut site, words[0], &words[1..]);
            match pick(10) {
                0 => site.step(ClusterEvent::Cancel { jobs: vec![JobId(1 + pick(n) as u64)] }),
                1 => _ = update(&mut site, &(1 + pick(n)).to_string(), &["requeue"]),
                _ => {}
            }
            for _ in 0..4 {
                site.run_until(site.now + 10 * SECOND_NS);
                check_site_rules(&site, seed);
            }
        }
        site.run_until(parse_time_ns("2d"));
        for job in site
            .core
            .tables()
            .job_ids()
            .filter_map(|id| site.core.tables().job(id))
            .filter(|job| job.status().is_none())
        {
            assert!(
                site.core.status().pending_reason_text(job.id).contains("r is over"),
                "seed {seed}: {}",
                site.core.status().explain_job(job.id)
            );
        }
        assert!(license_rows(site.core.tables()).iter().all(|it| it.used == 0));
    }
}

fn check_site_rules(site: &SimSite, seed: u64) {
    if let Some(stuck) = find_stuck_job(site.core.tables(), site.now) {
        panic!(
            "seed {seed}: a wait raises the alarm for idle cores: {}",
            site.core.status().explain_job(stuck.job)
        );
    }
    let (mut licenses, mut few, mut gpus) = ([0; 2], [0; 3], [0; 3]);
    for job in site.core.tables().job_ids().filter_map(|id| site.core.tables().job(id)) {
        let Some(spec) = job.job().map(|it| it.spec()) else { continue };
        let (wants, user, nodes) =
            (job.resource_request(), job.uid() as usize, site.core.tables().nodes_in_use(job.id));
        let ranks = u64::from(job.cores_and_nodes().0 / spec.needs[0].cores);
        let runs = if spec.options.array.is_some() { ranks } else { (!nodes.is_empty()).into() };
        licenses = [0, 1].map(|at| licenses[at] + runs * wants.policy().licenses.count(["l", "m"][at]));
        few[user] += if wants.policy().qos == "few" { runs } else { 0 };
        gpus[user] += match &wants.own_allocation {
            Some(it) => {
                nodes.len() as u64
                    * u64::from(if it.cores == 0 { 2 } else { it.resources.get("gpu").unwrap_or(0) })
            }
            None => ranks * u64::from(spec.options.resources.get("gpu").unwrap_or(0)),
        };
        let is_within = |first, last| nodes.iter().all(|(node, _)| (first..=last).contains(node));
        let is_reserved = (parse_time_ns("30m")..parse_time_ns("50m")).contains(&site.now);
        let is_placed_well = (if wants.scheduling.queue == "x" {
            is_within(NodeId(1), NodeId(3))
        } else {
            is_within(NodeId(2), NodeId(4))
        }) && match &*wants.policy().constraint.to_string() {
            "a" => is_within(NodeId(1), NodeId(2)),
            "[a|b]" => {
                is_within(NodeId(1), NodeId(2))
                    || is_within(NodeId(3), NodeId(4))
                    || spec.options.array.is_some()
            }
            _ => true,
        } && match wants.policy().reservation.is_empty() {
            true => {
                !is_reserved
                    || nodes.iter().all(|(node, _)| *node != NodeId(2))
                    || job.time_limit_ns().is_none() && wants.own_allocation.is_none()
            }
            false => nodes.is_empty() || is_reserved && is_within(NodeId(2), NodeId(2)) && user == 0,
        };
        assert!(is_placed_well, "seed {seed}, {} s: {nodes:?} {wants:?}", site.now / SECOND_NS);
    }
    assert_eq!(
        license_rows(site.core.tables()).iter().map(|it| it.used).collect::<Vec<_>>(),
        licenses,
        "seed {seed}"
    );
    assert_eq!(
        site_info(site.core.tables()).queue_gpus.iter().sum::<u64>(),
        gpus.iter().sum::<u64>(),
        "seed {seed}"
    );
    let is_within = licenses[0] <= 3
        && licenses[1] <= 2
        && few.iter().all(|it| *it <= 2)
        && gpus.iter().all(|it| *it <= 4);
    assert!(is_within, "seed {seed}: {licenses:?} {few:?} {gpus:?}");
}

fn parse_job(text: &str) -> JobId {
    JobId(text.parse().unwrap())
}

fn job_of(seen: &SiteObservation) -> JobId {
    let (SiteObservation::Launched(job, _)
    | SiteObservation::Ended(job, _)
    | SiteObservation::Asked(job)
    | SiteObservation::Moved(job, _)
    | SiteObservation::Preempted(job, _)) = seen;
    *job
}

/// Runs random jobs of all kinds in three queues, and returns the number of preemptions. Each must be for a job of a
/// higher queue, which starts within the grace period, unless a later job of a still higher queue overtakes it.
fn preempt_at_random(seed: u64) -> Result<u64, String> {
    const RULES: &str = "queues = [{ name = 'a' }, { name = 'b', preempts = ['a'], nodes = 'n[2-4]' }, \
        { name = 'c', preempts = ['a', 'b'], cores_per_user = 12 }]";
    let kinds = [
        "dcrun n=9",
        "dcrun n=5 array gib=3",
        "dcrun n=3 c=3",
        "dcrun n=3 array c=2 gpus=1",
        "dcrun n=7 mpi",
        "dcrun n=3 mpi gpus=1 gib=6",
        "dcrun n=3 exclusive",
        "dcrun n=4 t=3h",
        "dcbatch",
        "dcbatch N=2 c=3 t=3h",
        "dcbatch c=0",
        "dcbatch N=2 gpus=1",
    ];
    let (mut site, mut random) = (SimSite::default(), dc_test_support::random::TestRng::from_seed(seed));
    let mut pick = |count: usize| random.below(count as u64) as usize;
    let (mut queues, mut lines, mut preemptions) = (Vec::new(), Vec::new(), 0);
    let mut submitted = Vec::new();
    site.step(policy_event(RULES));
    site.add_nodes(4, 4, &gpu_devices(2));
    for job in 1..=60 {
        let queue = ["a", "a", "b", "c"][pick(4)];
        let (kind, saving) = (kinds[pick(kinds.len())], ["", "every=4m", "saves=20s", "saves=100s"][pick(4)]);
        let line = format!("{kind} {saving} p={queue} user={} takes={}s", pick(3), 1 + pick(900));
        let words: Vec<_> = line.split_whitespace().collect();
        assert!(submit(&mut site, words[0], &words[1..]).starts_with("job"), "{line}");
        queues.push(queue);
        submitted.push(site.now);
        lines.push(format!("job {job}, at {} s: {line}", site.now / SECOND_NS));
        site.run_until(site.now + pick(400) as u64 * SECOND_NS);
    }
    site.run_until(parse_time_ns("3d"));
    if site.observations.iter().filter(|it| matches!(it.1, SiteObservation::Ended(_, 0))).count() != 60 {
        return Err("not all jobs end well".to_owned());
    }
    for (index, (at, seen)) in site.observations.iter().enumerate() {
        let SiteObservation::Preempted(job, by) = *seen else { continue };
        let mut soon =
            site.observations[index..].iter().take_while(|(later, _)| *later <= at + parse_time_ns("2m"));
        let overtakes = |other: JobId| {
            let position = other.0 as usize - 1;
            submitted[position] > *at && queues[position] > queues[by.0 as usize - 1]
        };
        let starts = soon
            .any(|it| matches!(it.1, SiteObservation::Launched(other, _) if other == by || overtakes(other)));
        if !starts || queues[job.0 as usize - 1] >= queues[by.0 as usize - 1] {
            let history = site.observations.iter().filter(|it| it.0.abs_diff(*at) <= parse_time_ns("3m"));
            let mut jobs: BTreeSet<_> = history.clone().map(|it| job_of(&it.1).0 as usize).collect();
            jobs.insert(by.0 as usize);
            let jobs = jobs.into_iter().map(|job| lines[job - 1].clone());
            let history = jobs.chain(history.map(|(at, seen)| format!("{} s: {seen:?}", at / SECOND_NS)));
            let history = history.collect::<Vec<_>>().join("\n");
            return Err(format!("job {job} must not stop for job {by} at {} s\n{history}", at / SECOND_NS));
        }
        preemptions += 1;
    }
    Ok(preemptions)
}

/// `DC_SEEDS=n` runs n seeds from DC_SEED or 0 on.
#[test]
fn random_preemptions_are_all_needed_and_jobs_succeed() {
    let (first, count) = (
        dc_test_support::random::count_from_env("DC_SEED", 0),
        dc_test_support::random::count_from_env("DC_SEEDS", 6),
    );
    let (mut preemptions, mut failures) = (0, Vec::new());
    // Rare cases: two jobs claim one node (11, 34), and a preempting job meets its limit of cores (63, 89). In 34 the older
    // claim needs one of a victim's three cores, and the younger counts on the other two. In 745 and 988 a job of the top queue
    // has yet to run for a second; in 909 one could wait for a job that ends soon. In 270571 one has yet to start.
    for seed in (first..first + count).chain([11, 34, 63, 89, 745, 909, 988, 270_571]) {
        match preempt_at_random(seed) {
            Ok(count) => preemptions += count,
            Err(history) => failures.push(format!("DC_SEED={seed}: {history}")),
        }
    }
    println!("trust: {count} sites with three queues: {preemptions} preemptions");
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    assert!(preemptions > 20 * count, "{preemptions}");
}

/// Random jobs with and without `--time-min`, while nodes are drained and resumed. Only jobs that save are stopped, they
/// lose next to nothing, and all succeed.
#[test]
fn random_moves_lose_no_work() {
    let kinds = [
        "dcrun n=9",
        "dcrun n=5 array gib=3",
        "dcrun n=3 c=3 t=9h",
        "dcrun n=7 mpi t=2h",
        "dcrun n=3 mpi gpus=1 t=1h",
        "dcrun n=3 exclusive t=9h",
        "dcbatch t=20m",
        "dcbatch N=2 c=3 t=3h",
        "dcbatch N=3 c=0 t=20m",
    ];
    let mut causes = Vec::new();
    for seed in 0..dc_test_support::random::count_from_env("DC_SEEDS", 4) {
        let (mut site, mut random) = (SimSite::default(), dc_test_support::random::TestRng::from_seed(seed));
        let mut pick = |count: usize| random.below(count as u64) as usize;
        site.step(policy_event("queues = [{ name = 'a' }]"));
        site.add_nodes(4, 4, &gpu_devices(2));
        let mut savers = BTreeSet::new();
        for job in 1..=40 {
            let (kind, saving) =
                (kinds[pick(kinds.len())], ["", "saves=20s requeue", "saves=20s time-min=5m"][pick(3)]);
            let line = format!("{kind} {saving} user={} takes={}s", pick(3), 1 + pick(900));
            let words: Vec<_> = line.split_whitespace().collect();
            assert!(submit(&mut site, words[0], &words[1..]).starts_with("job"), "{line}");
            savers.extend((!saving.is_empty()).then_some(JobId(job)));
            let node = NodeId(1 + pick(4) as u32);
            let drain = pick(3) == 0;
            site.step(ClusterEvent::Drain { node, drain, reason: String::new() });
            site.step(ClusterEvent::MoveJobs { nodes: vec![node] });
            site.run_until(site.now + pick(400) as u64 * SECOND_NS);
        }
        (1..=4).for_each(|node| {
            site.step(ClusterEvent::Drain { node: NodeId(node), drain: false, reason: String::new() })
        });
        site.run_until(parse_time_ns("3d"));
        let ended = site.observations.iter().filter(|it| matches!(it.1, SiteObservation::Ended(_, 0)));
        assert_eq!(ended.count(), 40, "seed {seed}: {:?}", site.observations);
        for (_, seen) in &site.observations {
            let SiteObservation::Moved(job, cause) = seen else { continue };
            assert!(savers.contains(job), "seed {seed}: job {job}");
            causes.push(*cause);
        }
        for (uuid, lost_ns) in &site.kernels.lost_ns {
            let job = site.core.tables().job_by_uuid(*uuid).unwrap();
            let of_job = site.observations.iter().filter(|it| job_of(&it.1) == job);
            let saves = of_job.filter(|it| matches!(it.1, SiteObservation::Asked(_))).count() as u64;
            assert!(*lost_ns <= saves * 40 * SECOND_NS, "seed {seed}: job {job} has lost {lost_ns} ns");
        }
    }
    assert!(causes.contains(&MoveCause::Drain) && causes.contains(&MoveCause::GapEnd), "{causes:?}");
}

/// The urgent job needs one of two processors after 100 min. The younger job has run for 90 min, and saved at 60.
#[test]
fn preemption_losses_match_worked_example() {
    let jobs = [[0, 20_000, 30_000, 1], [600, 20_000, 30_000, 1], [6000, 100, 100, 1]];
    let trace = swf::parse(&trace(2, &jobs)).unwrap();
    let assumed = PreemptionAssumptions {
        urgent_percent: 34,
        saving_percent: 100,
        checkpoint_every: 3600,
        checkpoint_time: 60,
    };
    let found = [VictimRecovery::FromStart, VictimRecovery::FromLastCheckpoint, VictimRecovery::AskedToSave]
        .map(|victims| {
            let it = preemption_losses(&trace, victims, assumed, &SchedulingPolicy::default()).unwrap();
            format!("{} {:.0} min {:.0} s", it.preemptions, it.core_hours * 60.0, it.urgent_wait)
        });
    assert_eq!(found, ["1 90 min 0 s", "1 31 min 0 s", "1 2 min 60 s"]);
}

/// Jobs of all kinds, with wrong predictions, under all kinds of rules: limits hold, and every job ends.
#[test]
fn mixed_jobs_keep_their_limits_and_all_end() {
    let mut site = SimSite::default();
    site.step(policy_event(
        "priority.overdue = '10m'\nlimits.cores = 8\n[[queues]]\nname = 'a'\n\
         [[queues]]\nname = 'b'\nnodes = 'n[2-4]'\nhours = ['00:30-23:00']\n\
         [[maintenance]]\nname = 'm'\nnodes = 'n1'\nfrom = '2027-03-01 01:00'\nuntil = '2027-03-01 01:30'",
    ));
    site.add_nodes(4, 4, &gpu_devices(2));
    let kinds = [
        "dcrun n=12",
        "dcrun n=3 c=3",
        "dcrun n=7 mpi",
        "dcrun n=9 exclusive",
        "dcrun n=2 t=9h",
        "dcbatch N=2 c=0",
        "dcbatch N=3 c=2 t=9m",
        "dcrun n=3 gpus=2",
        "dcrun n=5 mpi gpus=1 gib=6",
        "dcrun n=2 gib=15 t=9h",
        "dcbatch N=2 c=2 gpus=1 gib=8",
    ];
    for n in 0..120 {
        let (kind, queue) = (kinds[n % kinds.len()], ["a", "b"][n % 2]);
        let line =
            format!("{kind} p={queue} user={} kernel={} takes={}s", n % 3, n % 5, 1 + n * n * 37 % 200);
        let words: Vec<_> = line.split(' ').collect();
        assert!(submit(&mut site, words[0], &words[1..]).starts_with("job"));
        site.run_until(site.now + 45 * SECOND_NS);
        let mut cores = [0; 3];
        for job in site.core.tables().job_ids().filter_map(|id| site.core.tables().job(id)) {
            let (of_ranks, nodes) = job.cores_and_nodes();
            let of_ranks = if job.resource_request().nodes.exclusive { 4 * nodes } else { of_ranks };
            cores[job.uid() as usize] +=
                of_ranks.max(site.core.tables().allocation_cores(job.id).map(|it| it.1).sum());
        }
        assert!(cores.iter().all(|cores| *cores <= 8), "{cores:?}");
        assert_eq!(
            queue_rows(site.core.tables()).iter().map(|it| it.cores as u32).sum::<u32>(),
            cores.iter().sum::<u32>()
        );
    }
    site.run_until(parse_time_ns("12h"));
    assert_eq!(
        site.observations.iter().filter(|it| matches!(it.1, SiteObservation::Ended(_, 0))).count(),
        120
    );
    assert!(queue_rows(site.core.tables()).iter().all(|it| (it.jobs, it.cores) == (0, 0)));
}
