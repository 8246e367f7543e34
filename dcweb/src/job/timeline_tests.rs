use super::*;

fn launch(bars: &mut TimelineBuilder, subtask: u32, attempt: u32, seen: Option<f64>) {
    bars.on_launched((SubtaskId(subtask), Attempt(attempt), Rank(0), 0), &CpuSet::from_iter([3]), 1, seen);
}

fn end(bars: &mut TimelineBuilder, subtask: u32, times: [f64; 3], kind: TimelineBarKind, now: f64) {
    bars.on_measured(SubtaskId(subtask), times, now);
    bars.on_ended(SubtaskId(subtask), kind);
}

fn rendered(bars: &TimelineBuilder, width: u32, now: f64) -> Columns {
    bars.render(TimelineWindow { from_ms: None, to_ms: None, width }, now, |_| "n".to_owned()).bars
}

#[test]
fn uncheckpointed_work_and_lost_results_count_as_lost() {
    let mut bars = TimelineBuilder::new(false);
    launch(&mut bars, 0, 1, None);
    end(&mut bars, 0, [100.0, 100.0, 30.0], TimelineBarKind::Failed, 0.0);
    launch(&mut bars, 0, 2, None);
    end(&mut bars, 0, [150.0, 50.0, 0.0], TimelineBarKind::Done, 0.0);
    assert_eq!(rendered(&bars, 1000, 0.0).lost_ms, [70.0, 0.0]);
    bars.on_result_lost(SubtaskId(0));
    assert_eq!(rendered(&bars, 1000, 0.0).lost_ms, [70.0, 50.0]);
}

#[test]
fn narrow_bars_merge_except_across_a_failure() {
    let mut bars = TimelineBuilder::new(false);
    for subtask in 0..1000 {
        launch(&mut bars, subtask, 1, None);
        let kind = if subtask == 500 { TimelineBarKind::Failed } else { TimelineBarKind::Done };
        end(&mut bars, subtask, [f64::from(subtask + 1), 1.0, 0.0], kind, 0.0);
    }
    let few = rendered(&bars, 100, 0.0);
    assert_eq!((few.count, few.subtask), (vec![500, 1, 499], vec![-1, 500, -1]));
    assert_eq!(rendered(&bars, 2000, 0.0).row.len(), 1000);
}

#[test]
fn timeline_continues_across_scheduler_restart() {
    let mut bars = TimelineBuilder::new(false);
    launch(&mut bars, 0, 1, Some(1000.0));
    end(&mut bars, 0, [90_100.0, 100.0, 0.0], TimelineBarKind::Done, 1100.0);
    launch(&mut bars, 1, 1, Some(1100.0));
    assert_eq!(rendered(&bars, 1000, 1300.0).end_ms, [100.0, 300.0]);
    bars.on_reconnected();
    end(&mut bars, 1, [20.0, 400.0, 0.0], TimelineBarKind::Done, 1500.0);
    let after = rendered(&bars, 1000, 9000.0);
    assert_eq!((after.start_ms, after.end_ms), (vec![0.0, 100.0], vec![100.0, 500.0]));
}

#[test]
fn an_attempt_that_times_out_has_run_for_its_limit() {
    let mut bars = TimelineBuilder::new(false);
    (0..2).for_each(|subtask| launch(&mut bars, subtask, 1, None));
    end(&mut bars, 0, [1000.0, 1000.0, 0.0], TimelineBarKind::Done, 0.0);
    launch(&mut bars, 2, 1, None);
    for subtask in [1, 2].map(SubtaskId) {
        bars.on_timed_out(subtask, 4000.0, 0.0);
        assert_eq!(bars.on_ended(subtask, TimelineBarKind::Failed), Some(4000.0));
    }
    let all = rendered(&bars, 1000, 0.0);
    assert_eq!((all.start_ms, all.end_ms), (vec![0.0, 0.0, 1000.0], vec![1000.0, 4000.0, 5000.0]));
}

#[test]
fn gang_rank_subtask_bars_do_not_overlap() {
    let mut bars = TimelineBuilder::new(true);
    (0..2).for_each(|subtask| launch(&mut bars, subtask, 1, None));
    end(&mut bars, 0, [100.0, 40.0, 0.0], TimelineBarKind::Done, 0.0);
    end(&mut bars, 1, [100.0, 60.0, 0.0], TimelineBarKind::Done, 0.0);
    let both = rendered(&bars, 1000, 0.0);
    assert_eq!((both.start_ms, both.end_ms), (vec![60.0, 0.0], vec![100.0, 60.0]));
}
