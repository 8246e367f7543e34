//! MOVES in dc-preemption(7): `dcctl drain --move`, and `--time-min`.

use super::PreemptionCluster;
use dc_integration::linked_fixture;

const WAITS: &str = "--wrap 'until [ -e go ]; do sleep 0.1; done'";

#[test]
fn jobs_that_save_leave_a_drained_node_ahead_of_the_queue() {
    let Some(mut site) = PreemptionCluster::start(&linked_fixture("yielding")) else { return };
    // A site without preemption.
    site.sh("sed -i /^preempts/d dc.toml; dcctl reload");
    let blocker = site.sh(&format!("dcbatch --parsable -w n2 -c 2 {WAITS}"));
    let older = site.sh(&format!("dcbatch --parsable -w n2 -c 2 {WAITS}"));
    let stays = site.sh(&format!("dcbatch --parsable -w n1 {WAITS}"));
    let moves = site.sh("dcrun --detach --restarts 0 -n 1 ./kernel");
    let first = site.wait_for_logged("start", 1).remove(0).2;

    let answer = site.sh("dcctl drain --move n1");
    assert!(answer.contains(&format!("job {stays} stays: it is not known to save")), "{answer}");
    assert!(answer.contains(&format!("1 subtask of job {moves} s")), "{answer}");
    site.wait_for_explanation(&moves, "it is ahead of the queue");
    site.0.restart_dcsched();
    site.wait_for_explanation(&moves, "it is ahead of the queue");
    site.wait_for_explanation("n1", &format!("job {stays} stays"));

    site.sh(&format!("dccancel {blocker}"));
    let again = site.wait_for_logged("start", 2).remove(1);
    let saved = site.newest_save(1);
    assert!(again.1 == saved.1 && saved.1 > 0 && again.2 != first, "{saved:?} {again:?}");
    site.wait_for_explanation(&older, "waits for 1 node with 2 free cores");
    assert_eq!(site.finish(&format!("{stays},{moves}"), "state,preemptions"), "completed|0\ncompleted|0");
    site.clear();

    // A script whose step has a directory moves as a whole.
    site.sh("dcctl resume n1");
    let job = site.sh("dcbatch --parsable --requeue --wrap 'dcrun --continue state -n 1 ./kernel'");
    let first = site.wait_for_logged("start", 1).remove(0).2;
    site.sh(&format!("dcctl drain --move {first}"));
    let again = site.wait_for_logged("start", 2).remove(1);
    let saved = site.newest_save(1);
    assert!(again.1 == saved.1 && saved.1 > 0 && again.2 != first, "{saved:?} {again:?}");
    assert_eq!(site.finish(&job, "state"), "completed");
    assert!(site.read(&format!("dc-{job}.out")).contains("has saved and leaves a drained node"));
    site.0.assert_clean_shutdown();
}

#[test]
fn job_with_time_min_saves_at_the_end_of_a_gap_and_continues() {
    let Some(site) = PreemptionCluster::start(&linked_fixture("yielding")) else { return };
    site.sh("for name in sbatch squeue; do ln -s \"$(command -v dcrun)\" $name; done");
    // The second job has both nodes reserved from the time limit of the first.
    let jobs = site.sh(&format!(
        "dcbatch --parsable -w n1 --time 0:08 {WAITS}; dcbatch --parsable -N 2 -c 2 {WAITS}
         ./sbatch --parsable --time 60 --time-min 0:04 -o out --open-mode append --wrap ./kernel"
    ));
    let [first, wide, job] = jobs.lines().collect::<Vec<_>>()[..] else { panic!("{jobs}") };
    site.wait_for_explanation(job, "it has moved once");
    site.sh(&format!("dccancel {wide}; dccancel {first}; true"));
    let again = site.wait_for_logged("start", 2).remove(1);
    let saved = site.newest_save(1);
    assert!(again.1 == saved.1 && saved.1 > 0, "{saved:?} {again:?}");
    let limit = site.sh(&format!("./squeue -h -j {job} -o %l"));
    assert!(limit.starts_with("59:5"), "{limit}");
    assert_eq!(site.finish(job, "state"), "completed");
    assert!(site.read("out").contains(&format!("dc: job {job} stops at the end of its gap")));

    for command in ["dcbatch --wrap true -t 1 --time-min 2", "dcrun -t 1 --time-min 2 true"] {
        let error = site.sh(&format!("! {command} 2>&1"));
        assert!(error.contains("--time-min 2: it is longer than the time limit"), "{error}");
    }
}
