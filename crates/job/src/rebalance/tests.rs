//! Runs the rebalancer in virtual time, on a strip of equal blocks.

use super::*;
use dc_model::{GridBlock, Rank};

const RANKS: usize = 8;
const SUBTASKS: u32 = 128;
const REPORT_INTERVAL_NS: f64 = 250e6;

/// Runs a job whose subtasks cost `cost(subtask, node)`. Returns its wall time over `ideal_s`, and its assignments.
fn run(cost: fn(u32, u32) -> f64, ideal_s: f64, restart_s: f64) -> (f64, Vec<RankAssignment>) {
    let blocks: Vec<_> = (0..SUBTASKS).map(|x| Some(GridBlock { x0: x, y0: 0, x1: x + 1, y1: 1 })).collect();
    let mut rebalancer = Rebalancer::new(blocks.iter().map(|_| 1), find_neighbours(&blocks).into());
    let (ids, nodes): (Vec<_>, Vec<_>) =
        ((0..SUBTASKS).map(SubtaskId).collect(), (0..RANKS as u32).map(|it| it / 2).collect());
    let subtasks = ids.chunks(ids.len() / RANKS).map(<[_]>::to_vec).collect();
    let mut all = vec![RankAssignment { subtasks, nodes: nodes.clone() }];
    rebalancer.on_launched(0, all[0].clone());
    let (restart_ns, mean) =
        (restart_s * 1e9, (0..SUBTASKS).map(|it| cost(it, 0)).sum::<f64>() / RANKS as f64);
    let (mut now, mut done, mut worked) = (restart_ns, 0.0, [0.0; RANKS]);
    while done < 1.0 {
        let report = |(rank, ns): (u32, f64)| RankWork {
            rank: Rank(rank),
            at_ns: now as u64,
            worked_ns: ns as u64,
            done_ppm: (done * 1e6) as u32,
            saved_step: None,
        };
        if rebalancer.on_work(now as u64, &(0..).zip(worked).map(report).collect::<Vec<_>>()).is_some() {
            all.push(rebalancer.assignment(&nodes).unwrap());
            rebalancer.on_launched(now as u64, all[all.len() - 1].clone());
            now += restart_ns;
            continue;
        }
        let time =
            |(list, node): (&Vec<SubtaskId>, &u32)| list.iter().map(|it| cost(it.0, *node)).sum::<f64>();
        let times: Vec<f64> = all[all.len() - 1].subtasks.iter().zip(&nodes).map(time).collect();
        let longest = longest_and_imbalance(&times).0;
        worked
            .iter_mut()
            .zip(&times)
            .for_each(|(worked, time)| *worked += REPORT_INTERVAL_NS * time / longest);
        (now, done) = (now + REPORT_INTERVAL_NS, done + REPORT_INTERVAL_NS / 1e9 / ideal_s * mean / longest);
    }
    (now / 1e9 / ideal_s, all)
}

const HOT_BAND: fn(u32, u32) -> f64 = |subtask, _| if (40..64).contains(&subtask) { 3.0 } else { 1.0 };

#[test]
fn costly_subtasks_are_spread_and_neighbours_stay_together() {
    let (time, assignments) = run(HOT_BAND, 300.0, 1.0);
    assert!(time < 1.15, "{time}");
    for ranks in assignments {
        assert!(ranks.subtasks.iter().all(|list| !list.is_empty()));
        assert_eq!(ranks.subtasks.concat(), (0..SUBTASKS).map(SubtaskId).collect::<Vec<_>>());
    }
}

#[test]
fn slow_node_gets_fewer_subtasks() {
    let (time, assignments) = run(|_, node| if node == 2 { 1.5 } else { 1.0 }, 300.0, 1.0);
    let counts: Vec<_> = assignments.last().unwrap().subtasks.iter().map(Vec::len).collect();
    assert!(time < 1.2 && counts[4] < 14 && counts[5] < 14, "{time} {counts:?}");
}

#[test]
fn no_restart_unless_it_gains_more_than_it_takes() {
    assert_eq!(run(|_, _| 1.0, 300.0, 1.0).1.len(), 1);
    assert_eq!(run(HOT_BAND, 20.0, 30.0).1.len(), 1);
}

#[test]
fn ranks_that_hardly_work_get_more() {
    let (time, assignments) = run(|subtask, _| if subtask < 32 { 1.0 } else { 0.0001 }, 300.0, 1.0);
    assert!(time < 1.35 && assignments.len() < 12, "{time} after {} assignments", assignments.len());
}
