//! `--json` of Slurm's lists, by the keys that people's scripts read.

use super::{OneHostCluster, SlurmCommandCluster, WAITS};
use serde_json::{Value, json};

#[test]
fn lists_are_json_in_the_shape_of_slurm() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    site.submit("-J first -w n1 --mem 100 -t 90 --wrap 'exit 3'", 1);
    site.wait_for_output("sacct -nXP -j 1 -o state", "FAILED\n");
    site.submit(&format!("-w n2 -t 5 --comment 'a \"b\"' --wrap '{WAITS}'"), 2);
    site.submit("-H -a 1-9%2 --wrap true", 3);
    site.wait_for_output("squeue -ht R -o %i", "2\n");
    site.assert_output("scontrol update node=n1 state=drain reason=fan", "");
    let set = |number: u64| json!({ "set": true, "infinite": false, "number": number });
    let user = site.sh("id -un");
    for (command, values) in [
        (
            "squeue --json -S i",
            json!({
                "/jobs/0/job_id": 2, "/jobs/0/job_state": ["RUNNING"], "/jobs/0/nodes": "n2", "/jobs/0/time_limit": set(5),
                "/jobs/0/user_name": user.trim(), "/jobs/0/comment": "a \"b\"", "/jobs/0/cpus": set(1),
                "/jobs/1/array_task_string": "1-9%2", "/jobs/1/state_reason": "JobHeldUser", "/jobs/1/hold": true,
                "/jobs/1/time_limit/infinite": true, "/jobs/2": null, "/errors": [],
                "/meta/plugin/data_parser": "data_parser/v0.0.43",
            }),
        ),
        (
            "squeue --json=v0.0.40 -j 2",
            json!({
                "/jobs/0/job_resources/nodes/allocation/0/cpus/count": 1, "/jobs/0/gres_detail": [],
                "/jobs/0/admin_comment": "", "/jobs/0/tasks_per_board/set": false,
                "/meta/slurm/release": site.sh("sinfo --version").split(' ').nth(1),
            }),
        ),
        ("squeue --json --notme", json!({ "/jobs": [] })),
        (
            "squeue --json --only-job-state -j 2",
            json!({ "/jobs": [{ "job_id": "2", "state": ["RUNNING"] }] }),
        ),
        ("squeue --json -n nothing", json!({ "/jobs": [] })),
        (
            "scontrol --json show job 1",
            json!({ "/jobs/0/exit_code/return_code": set(3), "/jobs/0/memory_per_node": set(100) }),
        ),
        (
            "sacct --json -j 1",
            json!({
                "/jobs/0/state/current": ["FAILED"], "/jobs/0/exit_code/status": ["ERROR"], "/jobs/0/time/limit": set(90),
                "/jobs/0/flags": ["START_RECEIVED"], "/jobs/0/derived_exit_code/return_code": set(0),
                "/jobs/0/tres/allocated/1": { "type": "mem", "name": "", "id": 2, "count": 100 },
                "/jobs/0/steps/0/step/id": "1.batch", "/jobs/0/steps/0/nodes/list": ["n1"], "/jobs/1": null,
            }),
        ),
        (
            "sinfo --json -n n2",
            json!({
                "/sinfo/0/node/state": ["MIXED"], "/sinfo/0/nodes/nodes": ["n2"], "/sinfo/0/cpus/idle": 1,
                "/sinfo/0/partition/name": "main", "/sinfo/0/partition/cpus/total": 4,
            }),
        ),
        (
            "scontrol show nodes --json",
            json!({ "/nodes/0/state": ["IDLE", "DRAIN"], "/nodes/0/reason": "fan", "/nodes/1/alloc_cpus": 1 }),
        ),
        ("scontrol --json show partition", json!({ "/partitions/0/nodes/configured": "n[1-2]" })),
        ("scontrol --json show reservation", json!({ "/reservations": [] })),
        ("scontrol --json ping", json!({ "/pings/0/pinged": "UP" })),
        ("sshare --json", json!({ "/shares/shares/0/name": user.trim(), "/shares/shares/0/type": ["USER"] })),
    ] {
        let text = site.sh(command);
        let document: Value = serde_json::from_str(&text).expect(&text);
        for (path, wanted) in values.as_object().unwrap() {
            assert_eq!(document.pointer(path).unwrap_or(&Value::Null), wanted, "{command}: {path}");
        }
    }
}
