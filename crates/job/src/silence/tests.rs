//! The judge in virtual time.

use super::*;
use dc_model::Rank;
use dc_model::wire::{NodeStacks, SharedStack, StackProcess};

const LOOK_S: u64 = 15;

fn part(job: u64, subtask: Option<u32>, node: u32) -> JobPart {
    JobPart { job, ranks: WatchedRanks { subtask: subtask.map(SubtaskId), attempt: Attempt(1) }, node }
}

fn gang(nodes: u32, stall_s: Option<u32>) -> WatchedUnit {
    WatchedUnit {
        parts: (0..nodes).map(|node| part(1, None, node)).collect(),
        name: WHOLE_JOB.to_owned(),
        stall_s,
        is_script: false,
        may_requeue: false,
        is_detached: false,
    }
}

/// What a starter finds at one look.
#[derive(Clone, Copy)]
enum Look {
    Life,
    Silence,
    Suspension,
    Stopped,
    NoReport,
}

#[derive(Default)]
struct World {
    judge: SilenceJudge,
    now_s: u64,
    silent_s: BTreeMap<JobPart, u64>,
}

impl World {
    /// Lets time pass with one kind of look for each part, and returns the orders.
    fn run(&mut self, unit: &WatchedUnit, seconds: u64, looks: &[Look]) -> Vec<SilenceOrder> {
        let mut orders = Vec::new();
        for _ in 0..seconds / LOOK_S {
            self.now_s += LOOK_S;
            for (part, look) in unit.parts.iter().zip(looks).rev() {
                let silent_s = self.silent_s.entry(*part).or_default();
                let mut state = WatchedState::Running;
                match look {
                    Look::Life => *silent_s = 0,
                    Look::Silence => *silent_s += LOOK_S,
                    Look::Suspension => {}
                    Look::Stopped => {
                        *silent_s += LOOK_S;
                        state = WatchedState::Stopped;
                    }
                    Look::NoReport => continue,
                }
                let report = SilenceReport { ranks: part.ranks, state, silent_ms: *silent_s * 1000 };
                let led = Some(unit.clone()).filter(|unit| unit.parts[0] == *part);
                let given = self.judge.on_report(self.now_s * 1000, *part, report, led);
                orders.extend(given.into_iter().map(|(_, order)| order));
            }
        }
        orders
    }

    fn describe(&self) -> String {
        self.judge.describe(1, |_| true)
    }

    /// Answers for one part, with the stack of one rank in each text. The outermost frame comes first.
    fn answer(&mut self, part: JobPart, ranks: &[&str]) -> Option<StallOrder> {
        let stack = |(rank, frames): (u32, &&str)| SharedStack {
            program: "ring".to_owned(),
            is_main: true,
            frames: frames.rsplit(',').map(str::to_owned).collect(),
            error: String::new(),
            processes: vec![StackProcess {
                rank: Rank(rank),
                subtask: SubtaskId(rank),
                pid: 100 + rank,
                world_rank: Some(rank),
            }],
        };
        let stacks = NodeStacks { stacks: (0..).zip(ranks).map(stack).collect(), error: String::new() };
        let stacks = PartStacks { title: "job 1".to_owned(), host: "n1".to_owned(), stacks };
        match self.judge.on_stacks(self.now_s * 1000, part, &stacks).pop() {
            Some((_, SilenceOrder::Stall(order))) => Some(*order),
            _ => None,
        }
    }
}

fn said(orders: &[SilenceOrder]) -> String {
    let texts = orders.iter().map(|order| match order {
        SilenceOrder::Say { text, .. } => text.split(',').next().unwrap(),
        SilenceOrder::TakeStacks => "stacks",
        SilenceOrder::Stall(_) => "stall",
    });
    texts.collect::<Vec<_>>().join("; ")
}

#[test]
fn ten_minutes_are_told_once_and_taken_back() {
    let unit = gang(1, None);
    let mut world = World::default();
    assert_eq!(said(&world.run(&unit, 600, &[Look::Silence])), "");
    assert_eq!(said(&world.run(&unit, 3015, &[Look::Silence])), "the job has been silent for 10:00");
    assert_eq!(world.describe(), "silent for 1:00:00");
    assert_eq!(said(&world.run(&unit, 30, &[Look::Life])), "the job is active again");
    assert_eq!(world.describe(), "");
}

#[test]
fn a_silence_must_be_ten_times_the_longest() {
    let unit = gang(1, None);
    let mut world = World::default();
    world.run(&unit, 15, &[Look::Life]);
    world.run(&unit, 300, &[Look::Silence]);
    world.run(&unit, 15, &[Look::Life]);
    assert_eq!(said(&world.run(&unit, 2985, &[Look::Silence])), "");
    assert_eq!(said(&world.run(&unit, 15, &[Look::Silence])), "the job has been silent for 50:00");
}

#[test]
fn a_gang_is_silent_only_if_all_nodes_are_known_to_be() {
    for other in [Look::Life, Look::NoReport, Look::Suspension] {
        let unit = gang(2, Some(60));
        let mut world = World::default();
        world.run(&unit, 45, &[Look::Silence, Look::Silence]);
        assert_eq!(said(&world.run(&unit, 7200, &[Look::Silence, other])), "");
    }
}

#[test]
fn a_stopped_job_is_not_silent_but_one_with_a_stopped_node_is() {
    let unit = gang(2, Some(60));
    assert_eq!(said(&World::default().run(&unit, 7200, &[Look::Stopped, Look::Stopped])), "");
    let orders = World::default().run(&unit, 75, &[Look::Silence, Look::Stopped]);
    assert_eq!(said(&orders), "the job has been silent for 1:00 (--stall); stacks; stacks");
}

#[test]
fn the_end_of_a_step_is_a_sign_of_life() {
    let script = WatchedUnit { parts: vec![part(1, Some(0), 0)], ..gang(0, Some(60)) };
    let mut with_step = script.clone();
    with_step.add_parts([part(2, None, 0)].into_iter());
    let mut world = World::default();
    assert_eq!(said(&world.run(&with_step, 7200, &[Look::Silence, Look::NoReport])), "");
    assert_eq!(said(&world.run(&script, 60, &[Look::Silence])), "");
    assert!(said(&world.run(&script, 15, &[Look::Silence])).ends_with("stacks"));
}

#[test]
fn life_during_the_examination_spares_the_job() {
    let unit = gang(1, Some(60));
    let mut world = World::default();
    world.run(&unit, 75, &[Look::Silence]);
    assert_eq!(said(&world.run(&unit, 15, &[Look::Life])), "the job is active again");
    assert_eq!(world.answer(unit.parts[0], &["main"]), None);
}

#[test]
fn lost_messages_only_delay_the_restart() {
    let unit = gang(1, Some(60));
    let mut world = World::default();
    world.run(&unit, 75, &[Look::Silence]);
    assert_eq!(said(&world.run(&unit, 90, &[Look::Silence])), "stall");
    assert!(said(&world.run(&unit, 90, &[Look::Silence])).ends_with("stacks"));
}

#[test]
fn only_a_few_subtasks_are_named() {
    let mut world = World::default();
    let mut told = 0;
    for subtask in 0..10 {
        let name = format!("subtask {subtask}");
        let unit = WatchedUnit { parts: vec![part(1, Some(subtask), 0)], name, ..gang(0, None) };
        told += world.run(&unit, 615, &[Look::Silence]).len();
    }
    assert_eq!(told, TOLD_SUBTASKS_MAX);
    assert_eq!(world.describe(), "subtask 9 silent for 10:00, and 9 more");
    world.judge.on_job_ended(1);
    assert_eq!(format!("{:?}", world.judge), format!("{:?}", SilenceJudge::default()));
}

#[test]
fn the_rank_that_differs_is_named_and_fails() {
    let polling = "main at a.c:9,PMPI_Barrier in libmpi.so.40,poll";
    let yielding = "main at a.c:9,PMPI_Barrier in libmpi.so.40,sched_yield";
    let receiving = "main at a.c:5,PMPI_Recv in libmpi.so.40,poll";
    let computing = "main at a.c:7,solve";
    let rows: [(&[&str], &str, u32); 6] = [
        (&[polling, computing], "rank 1 on n1 differs from the others", 1),
        (&[receiving, polling, yielding, computing], "rank 3 on n1 differs from the others", 3),
        (&[polling, yielding, receiving], "rank 2 on n1 differs from the others", 2),
        (&[polling, computing, computing, yielding], "ranks 1-2 on n1 differ from the others", 1),
        (&[polling, yielding, polling], "all ranks are at the same place", 0),
        (&[polling, receiving], "no rank stands out", 0),
    ];
    for (ranks, finding, failing) in rows {
        let unit = gang(1, Some(60));
        let mut world = World::default();
        world.run(&unit, 75, &[Look::Silence]);
        let order = world.answer(unit.parts[0], ranks).unwrap();
        assert_eq!(order.finding, finding);
        assert_eq!(order.subtask, SubtaskId(failing));
        assert!(
            order.stacks.starts_with(&format!("job 1: {} ranks on n1\n", ranks.len())),
            "{}",
            order.stacks
        );
    }
}
