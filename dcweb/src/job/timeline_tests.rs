use super::*;

fn launch(bars: &mut Bars, subtask: u32, attempt: u32, seen: Option<f64>) {
    bars.on_launched((SubtaskId(subtask), Attempt(attempt), Rank(0), 0), &CpuSet::from_iter([3]), 1, seen);
}

fn end(bars: &mut Bars, subtask: u32, times: [f64; 3], kind: Kind, now: f64) {
    bars.on_measured(SubtaskId(subtask), times, now);
    bars.on_ended(SubtaskId(subtask), kind);
}

fn drawn(bars: &Bars, width: u32, now: f64) -> Columns {
    bars.draw(Window { from_ms: None, to_ms: None, width }, now, |_| "n".to_owned()).bars
}

#[test]
fn work_after_the_last_checkpoint_and_a_lost_result_are_lost() {
    let mut bars = Bars::new(false);
    launch(&mut bars, 0, 1, None);
    end(&mut bars, 0, [100.0, 100.0, 30.0], Kind::Failed, 0.0);
    launch(&mut bars, 0, 2, None);
    end(&mut bars, 0, [150.0, 50.0, 0.0], Kind::Done, 0.0);
    assert_eq!(drawn(&bars, 1000, 0.0).lost_ms, [70.0, 0.0]);
    bars.on_result_lost(SubtaskId(0));
    assert_eq!(drawn(&bars, 1000, 0.0).lost_ms, [70.0, 50.0]);
}

#[test]
fn narrow_bars_are_merged_but_a_failure_between_them_stays() {
    let mut bars = Bars::new(false);
    for subtask in 0..1000 {
        launch(&mut bars, subtask, 1, None);
        let kind = if subtask == 500 { Kind::Failed } else { Kind::Done };
        end(&mut bars, subtask, [f64::from(subtask + 1), 1.0, 0.0], kind, 0.0);
    }
    let few = drawn(&bars, 100, 0.0);
    assert_eq!((few.count, few.subtask), (vec![500, 1, 499], vec![-1, 500, -1]));
    assert_eq!(drawn(&bars, 2000, 0.0).row.len(), 1000);
}

#[test]
fn time_goes_on_across_a_restart_of_the_scheduler() {
    let mut bars = Bars::new(false);
    launch(&mut bars, 0, 1, Some(1000.0));
    end(&mut bars, 0, [90_100.0, 100.0, 0.0], Kind::Done, 1100.0);
    launch(&mut bars, 1, 1, Some(1100.0));
    assert_eq!(drawn(&bars, 1000, 1300.0).end_ms, [100.0, 300.0]);
    bars.on_reconnected();
    end(&mut bars, 1, [20.0, 400.0, 0.0], Kind::Done, 1500.0);
    let after = drawn(&bars, 1000, 9000.0);
    assert_eq!((after.start_ms, after.end_ms), (vec![0.0, 100.0], vec![100.0, 500.0]));
}

#[test]
fn the_subtasks_of_a_gangs_rank_do_not_overlap() {
    let mut bars = Bars::new(true);
    (0..2).for_each(|subtask| launch(&mut bars, subtask, 1, None));
    end(&mut bars, 0, [100.0, 40.0, 0.0], Kind::Done, 0.0);
    end(&mut bars, 1, [100.0, 60.0, 0.0], Kind::Done, 0.0);
    let both = drawn(&bars, 1000, 0.0);
    assert_eq!((both.start_ms, both.end_ms), (vec![60.0, 0.0], vec![100.0, 60.0]));
}
