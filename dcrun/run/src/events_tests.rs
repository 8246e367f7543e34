//! Checks each JSON event byte for byte, because scripts parse them.

use super::*;

fn encode_to_string(event: &JsonEvent<'_>, t_ns: Option<u64>) -> String {
    String::from_utf8(encode_json_line(event, t_ns)).unwrap()
}

#[test]
fn plan_events_have_stable_json() {
    let plan = JsonEvent::Plan {
        name: "ocean",
        host: "n1",
        cores: 2,
        lanes: 4,
        slots: 2,
        subtasks_total: 4,
        cells_total: 100,
        balance: 1.25,
        makespan: 60,
        efficiency: 0.5,
        better_split: Some(8),
        predicted: Some(PredictionJson {
            makespan_ns: 1,
            core_ns: 2,
            source: "same",
            observations: 3,
            last_unix_s: 4,
        }),
    };
    assert_eq!(
        encode_to_string(&plan, None),
        "{\"v\":1,\"event\":\"plan\",\"name\":\"ocean\",\"host\":\"n1\",\"cores\":2,\"lanes\":4,\"slots\":2,\
         \"subtasks_total\":4,\"cells_total\":100,\"balance\":1.25,\"makespan\":60,\"efficiency\":0.5,\
         \"better_split\":8,\"predicted\":{\"makespan_ns\":1,\"core_ns\":2,\"source\":\"same\",\"observations\":3,\
         \"last_unix_s\":4}}\n"
    );
    let subtask = JsonEvent::Subtask {
        node: None,
        id: 3,
        name: "a\"b\n".to_owned(),
        cells: 25,
        block: Some(block_to_json(GridBlock { x0: 0, y0: 1, x1: 2, y1: 3 })),
        rank: Some(1),
        cpus: cpus_to_json(&CpuSet::from_iter([0, 2])),
        predicted_ns: None,
    };
    assert_eq!(
        encode_to_string(&subtask, None),
        "{\"v\":1,\"event\":\"subtask\",\"id\":3,\"name\":\"a\\\"b\\n\",\"cells\":25,\"block\":[0,1,2,3],\
         \"rank\":1,\"cpus\":[0,2],\"predicted_ns\":null}\n"
    );
}

#[test]
fn machine_event_has_stable_json() {
    let core =
        MachineCore { core: 1, cpus: vec![2, 3], cache: 0, rank: Some(4), subtasks_total: 5, cells_total: 6 };
    let domain = MachineDomain { numa: 7, memory_bytes: 8, cells_total: 6, cores: vec![core] };
    let memory = MachineMemory { numa: 9, memory_bytes: 10, kind: Some("HBM".to_owned()), near: vec![7] };
    let machine = JsonEvent::Machine {
        host: "n1",
        described_by: None,
        packages: vec![MachinePackage { package: 0, cells_total: 6, domains: vec![domain] }],
        memory_only: vec![memory],
        left_out: vec![1],
    };
    assert_eq!(
        encode_to_string(&machine, None),
        "{\"v\":1,\"event\":\"machine\",\"host\":\"n1\",\"described_by\":null,\"packages\":[{\"package\":0,\
         \"cells_total\":6,\"domains\":[{\"numa\":7,\"memory_bytes\":8,\"cells_total\":6,\"cores\":[{\"core\":1,\
         \"cpus\":[2,3],\"cache\":0,\"rank\":4,\"subtasks_total\":5,\"cells_total\":6}]}]}],\"memory_only\":[{\
         \"numa\":9,\"memory_bytes\":10,\"kind\":\"HBM\",\"near\":[7]}],\"left_out\":[1]}\n"
    );
}

#[test]
fn run_events_have_stable_json() {
    let from = Some(Restart { attempt: dc_model::Attempt(1), step: 40 }.into());
    let cases = [
        (
            JsonEvent::Job { spool: "/s", uuid: "u", pid: 5, epoch: 2, completed: 7, id: None },
            "\"job\",\"spool\":\"/s\",\"uuid\":\"u\",\"pid\":5,\"epoch\":2,\"completed\":7",
        ),
        (
            JsonEvent::Started {
                subtask: 1,
                attempt: 2,
                rank: 3,
                pid: 4,
                cpus: vec![5],
                from,
                node: Some("n1"),
            },
            "\"started\",\"subtask\":1,\"attempt\":2,\"rank\":3,\"pid\":4,\"cpus\":[5],\
             \"from\":{\"attempt\":1,\"step\":40},\"node\":\"n1\"",
        ),
        (
            JsonEvent::Ended {
                subtask: 1,
                attempt: 2,
                rank: 3,
                status: 137,
                signal: Some(9),
                stopped: false,
                ran_ns: 8,
                node: None,
            },
            "\"ended\",\"subtask\":1,\"attempt\":2,\"rank\":3,\"status\":137,\"signal\":9,\"stopped\":false,\"ran_ns\":8",
        ),
        (
            JsonEvent::Failed {
                subtask: 1,
                attempt: 2,
                rank: 3,
                status: 253,
                out_of_memory: true,
                checkpoint: None,
                retry: true,
                node: None,
            },
            "\"failed\",\"subtask\":1,\"attempt\":2,\"rank\":3,\"status\":253,\"out_of_memory\":true,\"checkpoint\":null,\"retry\":true",
        ),
        (
            JsonEvent::Restart { subtask: 1, attempt: 2, from },
            "\"restart\",\"subtask\":1,\"attempt\":2,\"from\":{\"attempt\":1,\"step\":40}",
        ),
        (
            JsonEvent::Progress {
                done: 1,
                running: 2,
                subtasks_total: 4,
                cells_done: 10,
                cells_total: 40,
                left_ns: None,
                restarts: 0,
            },
            "\"progress\",\"done\":1,\"running\":2,\"subtasks_total\":4,\"cells_done\":10,\"cells_total\":40,\
             \"left_ns\":null,\"restarts\":0",
        ),
        (JsonEvent::Stopping { reason: "time_limit" }, "\"stopping\",\"reason\":\"time_limit\""),
        (JsonEvent::Signal { signal: 10 }, "\"signal\",\"signal\":10"),
        (JsonEvent::Starter { pid: 5 }, "\"starter\",\"pid\":5"),
        (JsonEvent::StarterLost { pid: 6 }, "\"starter_lost\",\"pid\":6"),
        (
            JsonEvent::Gathered {
                how: "mpi",
                results: 4,
                bytes: 9,
                nodes: 2,
                program: Some("/g"),
                why: None,
                took_ns: 7,
            },
            "\"gathered\",\"how\":\"mpi\",\"results\":4,\"bytes\":9,\"nodes\":2,\"program\":\"/g\",\"why\":null,\"took_ns\":7",
        ),
        (JsonEvent::Merged { file: "/f" }, "\"merged\",\"file\":\"/f\""),
        (
            JsonEvent::Report {
                state: "done",
                host: "n1",
                runs: 1,
                subtasks_total: 4,
                done: 3,
                wall_ns: 5,
                predicted_ns: None,
                balance: 1.5,
                balance_time: Some(2.5),
                efficiency: 0.5,
                cores: 2,
                usable: 1,
                core_ns: 6,
                core_hours: 0.25,
                lost_ns: 7,
                attempts_lost: 8,
                unmeasured: 9,
                rebalances: 0,
                resized: None,
                usage: None,
                restarts: 1,
                slowest: Some(SlowestSubtaskJson {
                    subtask: 3,
                    name: Some("n".to_owned()),
                    ran_ns: 4,
                    expected_ns: None,
                    core_ratio: Some(1.5),
                    why: "core",
                }),
            },
            "\"report\",\"state\":\"done\",\"host\":\"n1\",\"runs\":1,\"subtasks_total\":4,\"done\":3,\"wall_ns\":5,\"predicted_ns\":null,\
             \"balance\":1.5,\"balance_time\":2.5,\"efficiency\":0.5,\"cores\":2,\"usable\":1,\"core_ns\":6,\
             \"core_hours\":0.25,\"lost_ns\":7,\"attempts_lost\":8,\"unmeasured\":9,\"restarts\":1,\"rebalances\":0,\"resized\":null,\
             \"slowest\":{\"subtask\":3,\"name\":\"n\",\"ran_ns\":4,\"expected_ns\":null,\"core_ratio\":1.5,\"why\":\"core\"},\"usage\":null",
        ),
        (
            JsonEvent::End { status: 0, done: 4, failed: 0, restarts: 1, kept: false },
            "\"end\",\"status\":0,\"done\":4,\"failed\":0,\"restarts\":1,\"kept\":false",
        ),
    ];
    for (event, wanted) in cases {
        assert_eq!(encode_to_string(&event, Some(9)), format!("{{\"v\":1,\"event\":{wanted},\"t_ns\":9}}\n"));
    }
}
