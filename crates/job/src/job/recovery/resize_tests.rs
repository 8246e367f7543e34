//! Tests of memory and time growth, with subtasks of known needs on a machine of 1000 MiB.

use super::*;
use crate::job::{DurableJobState, JobEvent, JobPhase, JobSpec, SubtaskNeed};
use dc_model::MpiFamily;
use dc_model::codec::{ByteReader, ByteWriter};
use std::collections::VecDeque;

fn spec(subtasks: usize, mib: u64) -> JobSpec {
    let spec =
        JobSpec::with_defaults(vec![SubtaskNeed { cells: 1, cores: 1, mem_bytes: mib << 20 }; subtasks], 1);
    JobSpec { memory_max_bytes: Some(1000 << 20), ..spec }.with_options(|options| {
        options.failure.growth.mem_permille = 2000;
        options.failure.subtask_time_s = Some(10);
        options.failure.restarts = 1;
    })
}

/// Runs subtasks that use the given MiB and seconds. Returns the MiB and seconds of each launch, and the exit status.
fn run_job(spec: JobSpec, takes: &[(u64, u32)]) -> (Vec<u64>, Vec<u32>, u8) {
    let (mut job, mut log, mut given) = (Job::new(spec.clone()), Vec::new(), Vec::new());
    let mut events = VecDeque::from([JobEvent::Begin]);
    while let Some(event) = events.pop_front() {
        let (mut out, mut launches) = (Vec::new(), Vec::new());
        job.step(0, event, &mut out);
        for action in out {
            match action {
                JobAction::Append { seq, record } => {
                    log.push(record);
                    events.push_back(JobEvent::Durable { seq });
                }
                JobAction::Launch { subtask, attempt, placement, .. } => {
                    launches.push((subtask, attempt, placement))
                }
                JobAction::LaunchGang { attempt, members, .. } => {
                    launches.extend(members.into_iter().map(|it| (it.subtasks[0], attempt, it.placement)));
                }
                _ => {}
            }
        }
        for (subtask, attempt, placement) in launches {
            let ((mib, seconds), has) =
                (takes[subtask.index()], (placement.mem_bytes() >> 20, placement.time_s.max(10)));
            given.push(has);
            let outcome = if mib > has.0 {
                Outcome::OutOfMemory
            } else if seconds > has.1 {
                Outcome::NotLaunched { stage: LaunchStage::Time, errno: has.1 as i32 }
            } else {
                events.push_back(JobEvent::PeakMemory { subtask, attempt, bytes: mib << 20 });
                Outcome::Exited(0)
            };
            let ran_ns = u64::from(seconds) * 1_000_000_000;
            events.push_back(JobEvent::Ended {
                subtask,
                attempt,
                outcome,
                ran_ns,
                stopped: false,
                checkpoint: None,
                progress_cells: 0,
                result: None,
            });
        }
        let w = &mut ByteWriter::new();
        job.durable().encode(w);
        assert_eq!(DurableJobState::decode(&mut ByteReader::new(&w.bytes)).as_ref(), Ok(job.durable()));
        if job.durable().phase == JobPhase::Running {
            assert_eq!(Job::replay(spec.clone(), &log).unwrap().spec().needs, job.spec().needs);
        }
    }
    let JobPhase::Ended(status) = job.durable().phase else { panic!("the job hangs after {given:?}") };
    let (mib, seconds) = given.into_iter().unzip();
    (mib, seconds, status)
}

#[test]
fn memory_grows_up_to_the_node_before_restarts_are_used() {
    let (mib, _, status) = run_job(spec(1, 100), &[(2000, 1)]);
    assert_eq!((mib, status), (vec![100, 200, 400, 800, 1000, 1000], 253));
}

#[test]
fn later_memory_requests_follow_observed_use() {
    assert_eq!(run_job(spec(4, 100), &[(160, 1); 4]).0, [100, 100, 200, 200, 200, 200]);
    let takes = [(80, 1), (40, 1), (40, 1), (40, 1), (400, 1)];
    assert_eq!(run_job(spec(5, 500), &takes).0, [500, 500, 500, 100, 100, 500]);
    let fixed = spec(5, 500).with_options(|options| options.failure.growth.mem_permille = 1000);
    assert_eq!(run_job(fixed, &takes).0, [500; 5]);
}

#[test]
fn time_limit_grows_within_restart_budget() {
    assert_eq!(run_job(spec(3, 100), &[(80, 14); 3]).1, [10, 10, 15, 18, 18]);
    assert_eq!(run_job(spec(1, 100), &[(80, 99)]), (vec![100; 2], vec![10, 15], 124));
    let fixed = spec(1, 100).with_options(|options| options.failure.growth.time_permille = 1000);
    assert_eq!(run_job(fixed, &[(80, 14)]).1, [10, 10]);
}

#[test]
fn gang_ranks_grow_together_and_still_fit() {
    let gang = spec(2, 200).with_options(|options| (options.ranks, options.mpi) = (2, Some(MpiFamily::Pmi)));
    let (mib, seconds, status) = run_job(gang, &[(450, 12), (10, 1)]);
    assert_eq!(
        (mib, &seconds[6..], status),
        (vec![200, 200, 400, 400, 500, 500, 500, 500], &[15, 15][..], 0)
    );
}
