//! One table of scenarios, each run on this machine, on a cluster of two nodes, and in a batch script that holds both
//! nodes. Statuses, files, events and reports must be the same on all three, and as the table says.

use dc_integration::{OneHostCluster, TestDir, built_path, events};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;

/// `run ARGS` is dcrun, with its events in a file of their own; it prints the status.
const PRELUDE: &str = r#"
runs=0
run() { runs=$((runs + 1)); dcrun --json=events.$runs "$@" 2>messages.$runs; echo "status $?"; }
said() { grep -c -- "$1" messages.$runs; }
field() { grep "\"event\":\"$1\"" events.$runs | head -n 1 | sed "s/.*\"$2\":\([^,}]*\).*/\1/"; }
printf 'P1\n4 2\n1 1 1 1\n1 1 1 1\n' >m.pbm
printf 'a 30\nb 20\nc 10\n' >list
"#;

/// The fields of events that depend on neither time nor place.
const COMPARED_FIELDS: [(&str, &[&str]); 11] = [
    ("plan", &["name", "lanes", "subtasks_total", "cells_total", "balance"]),
    ("subtask", &["id", "name", "cells", "block"]),
    ("job", &["epoch", "completed"]),
    ("started", &["subtask"]),
    ("ended", &["subtask", "status", "signal", "stopped"]),
    ("failed", &["subtask", "status", "retry"]),
    ("restart", &["subtask", "from"]),
    ("stopping", &["reason"]),
    ("merged", &[]),
    ("report", &["state", "runs", "subtasks_total", "done", "balance", "restarts"]),
    ("end", &["status", "done", "failed", "restarts"]),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ScenarioBackend {
    Local,
    Cluster,
    Allocation,
}

const ALL: &[ScenarioBackend] =
    &[ScenarioBackend::Local, ScenarioBackend::Cluster, ScenarioBackend::Allocation];

/// Runs a script, and returns its output and, by name, its events and files.
fn run_scenario(
    back_end: ScenarioBackend,
    cluster: &OneHostCluster,
    script: &str,
) -> (String, BTreeMap<String, Vec<String>>) {
    let test_dir = TestDir::new();
    let path = test_dir.write_script("scenario", &format!("{PRELUDE}{script}"));
    let config = cluster.path("dc.toml");
    let ended = match back_end {
        ScenarioBackend::Local => test_dir.command(&path),
        ScenarioBackend::Cluster => test_dir.command(&path).env("DC_CONFIG", config),
        ScenarioBackend::Allocation => test_dir
            .command(built_path("dcbatch"))
            .env("DC_CONFIG", config)
            .args("-W -N 2 -c 2 -n 2 -o out")
            .arg(&path),
    };
    let ended = ended.run();
    let read = |name: &str| String::from_utf8_lossy(&fs::read(test_dir.path(name)).unwrap()).into_owned();
    let out = if back_end == ScenarioBackend::Allocation {
        read("out")
    } else {
        ended.stdout_text() + &ended.stderr_text()
    };
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(test_dir.path("")).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        let content = match name.split('.').next().unwrap() {
            _ if entry.path().is_dir() => Vec::new(),
            "out" => continue,
            "messages" => {
                println!("{back_end:?}, {name}:\n{}", read(&name));
                continue;
            }
            "events" => comparable_events(&events::parse_events(&read(&name))),
            _ => vec![read(&name)],
        };
        files.insert(name, content);
    }
    let left = test_dir.job_dirs().iter().map(|_| "a job's directory".to_owned()).collect();
    files.insert("left in the state directory".to_owned(), left);
    (out, files)
}

fn comparable_events(events: &[Value]) -> Vec<String> {
    let line = |event: &Value| {
        if event["event"] == "report" {
            assert!(event["efficiency"].as_f64().unwrap() <= 1.05, "{event}");
        }
        let (kind, fields) = COMPARED_FIELDS.iter().find(|(kind, _)| event["event"] == *kind)?;
        Some(fields.iter().fold((*kind).to_owned(), |line, field| format!("{line} {field}={}", event[field])))
    };
    let mut lines: Vec<String> = events.iter().filter_map(line).collect();
    lines.sort();
    lines
}

fn check_scenario(back_ends: &[ScenarioBackend], script: &str, expected: &str) {
    let cluster = OneHostCluster::start();
    let mut first = None;
    for back_end in back_ends {
        let (out, files) = run_scenario(*back_end, &cluster, script);
        assert_eq!(out.lines().collect::<Vec<_>>().join("; "), expected, "{back_end:?}");
        let first = first.get_or_insert_with(|| files.clone());
        for name in first.keys().chain(files.keys()) {
            assert_eq!(files.get(name), first.get(name), "{name}: {back_end:?} and {:?}", back_ends[0]);
        }
    }
}

macro_rules! scenarios {
    ($($name:ident on $back_ends:expr, $script:expr => $expected:expr;)*) => {
        $(#[test]
        fn $name() {
            check_scenario($back_ends, $script, $expected);
        })*
    };
}

scenarios! {
    a_list_is_planned_run_and_merged on ALL, r#"
        run --subtasks list --result stdout --merge concat:all sh -c 'echo $DC_CELLS'
        said '3 subtasks, 60 cells, balance 1.500'; field plan cells_total; grep -c '"event":"subtask"' events.1; cat all"#
        => "status 0; 1; 60; 3; 30; 20; 10";

    a_failure_has_its_status_and_restarts on ALL, r#"
        run -n 1 --restarts 1 --restart-on exit sh -c 'exit 7'; field end restarts; said 'resume with'"#
        => "status 7; 1; 0";

    a_loop_keeps_the_lines_of_its_file on ALL, r#"
        while read name cells; do run -n 1 echo $name; done <list; { read line; run -n 1 cat; } <list"#
        => "a; status 0; b; status 0; c; status 0; b 20; c 10; status 0";

    a_resume_appends_to_the_file_of_a_node on ALL, r#"
        k='echo $DC_CELLS; [ $DC_CELLS != 20 ] || [ -e fixed ]'
        again() { run --continue job -n 1 --keep-going -o on-%N --subtasks list sh -c "$k"; }
        again; touch fixed; again; cat on-* | grep -v dcrun | sort; rm on-*"#
        => "status 1; status 0; 10; 20; 20; 30";

    a_second_attempt_puts_no_line_into_an_empty_file on ALL, r#"
        run -n 1 --restarts 1 --restart-on exit -o of-%T sh -c '[ $DC_ATTEMPT != 1 ] && echo data'; cat of-0"#
        => "status 0; data";

    a_process_takes_subtask_after_subtask on ALL, concat!(
        "export PYTHONPATH=", env!("CARGO_MANIFEST_DIR"), r#"/../../python DC_LIB=$(dirname $(command -v dcrun))
        k='import dcspool as d, os\nn = 0\nwhile d.next():\n  n += 1; print(os.environ["DC_CELLS"], n)'
        run -n 1 --subtasks list --result stdout --merge concat:all python3 -Bc "$(printf "$k")"; cat all"#)
        => "status 0; 30 1; 20 2; 10 3";

    words_are_counted on ALL, r#"
        yes 'b a b' | head -n 1000 >text
        run --map "tr ' ' '\n'" --reduce count --piece 2K text; field end done"#
        => "a\t1000; b\t2000; status 0; 3";

    items_are_answered_set_aside_and_resumed on ALL, r#"
        seq 3000 >in; w='while read a; do [ $a != 7 ] || [ -e fixed ] || exit 9; echo $((2 * a)); done'
        run --spool job -n 2 --items in --merge concat:all sh -c "$w"; said 'line 7 kills'; field items answered
        touch fixed
        run --resume job; field items from_log; seq 2 2 6000 | cmp - all; ls -d job 2>/dev/null"#
        => "status 9; 1; 2999; status 0; 2999";

    a_missing_result_is_computed_again on ALL, r#"
        k='[ $DC_SUBTASK = 1 ] && [ ! -e fixed ] || echo $DC_SUBTASK | dcspool result'
        run --continue job -n 3 --merge concat:all sh -c "$k"; said 'subtask 1 will be computed again'
        touch fixed
        run --continue job -n 3 --merge concat:all sh -c "$k"; said 'resuming sh: 2 of 3'; cat all; ls -d job 2>/dev/null"#
        => "status 125; 1; status 0; 1; 0; 1; 2";

    a_damaged_result_is_computed_again on ALL, r#"
        k='[ $DC_SUBTASK != 1 ] || [ -e fixed ] && echo $DC_SUBTASK'
        again() { run --continue job -n 2 --keep-going --result stdout --merge concat:all sh -c "$k"; }
        again; for file in job/result/*; do printf damaged >"$file"; done; touch fixed
        again; again; cat all"#
        => "status 1; status 125; status 0; 0; 1";

    the_latest_job_is_resumed_after_a_refused_result on &ALL[..2], r#"
        k='[ $DC_SUBTASK = 1 ] && [ ! -e fixed ] || echo $DC_SUBTASK | dcspool result'
        run -n 3 --merge concat:all sh -c "$k"; said 'resume with: dcrun --resume'; field end kept
        touch fixed; run --resume; cat all"#
        => "status 125; 1; true; status 0; 0; 1; 2";

    an_mpi_jobs_missing_result_is_computed_again on ALL, r#"
        k='[ $DC_SUBTASK = 1 ] && [ ! -e fixed ] || echo $DC_SUBTASK | dcspool result'
        again() { run --continue job --mpi=native --oversubscribe -n 2 --merge concat:all sh -c "$k"; }
        again; touch fixed; again; cat all"#
        => "status 125; status 0; 0; 1";

    broadcast_files_outlast_a_run_and_their_original on ALL, r#"
        echo first >data
        again() { run --continue job --bcast data -n 1 sh -c 'cat $DC_BCAST_DIR/data; test -e fixed'; }
        again; touch fixed; echo second >data; again; run --continue job; ls -d job 2>/dev/null
        run --bcast data -n 1 sh -c 'cat $DC_BCAST_DIR/data'
        run --bcast absent -n 1 true; said 'absent'"#
        => "first; status 1; status 125; first; status 0; second; status 0; status 125; 1";

    a_ranks_time_counts_once_for_its_subtasks on ALL, r#"
        run --mpi=native --oversubscribe -n 1 --domain m.pbm --split 8 sh -c 'sleep 0.2 <$DC_SUBTASK_FILE'; field report done"#
        => "status 0; 8";

    the_second_run_is_predicted on ALL, r#"
        for time in first second; do
            run --subtasks list sleep 0.1; said 'nothing was predicted'; field report predicted_ns | tr -s 0-9 N
        done
        dcrun --plan --subtasks list sleep 0.1 | grep -c 'from 6 subtasks of this kernel, the last'"#
        => "status 0; 1; null; status 0; 0; N; 1";

    runs_are_listed on &ALL[..2], r#"
        run -n 2 true; run -n 1 false; dcrun --list | awk 'NR > 1 { print $1, $2, $NF }'"#
        => "status 0; status 1; done 2/2 true; failed 0/1 false";

    warnings_come_before_the_run on ALL, r#"
        OMP_NUM_THREADS=3 run -n 1 true; said OMP_NUM_THREADS=3
        run -n 1 --result stdout true; said 'stdout without --merge'"#
        => "status 0; 1; status 125; 1";

    results_without_a_merge_are_kept on ALL, r#"
        run -n 2 sh -c 'echo answer$((6 * 7)) | dcspool result'
        kept=$(sed -n 's/.*results are kept in \([^;]*\);.*/\1/p' messages.1)
        grep -rl answer42 "$kept" | wc -l; rm -r "$kept""#
        => "status 0; 2";

    what_is_there_is_merged on ALL, r#"
        run -n 4 --partial --result stdout --merge concat:all sh -c 'echo $DC_SUBTASK; [ $DC_SUBTASK != 2 ]'
        said '3 of 4 results can be merged'; said '  subtask 2: exit'; cat all; rm -rf "$XDG_STATE_HOME"/dc/sh-*"#
        => "status 1; 1; 1; 0; 1; 3";

    a_domain_comes_from_a_pipe on ALL, r#"
        k='cmp $DC_DOMAIN m.pbm && head -c $((DC_CELLS * 4)) /dev/zero | dcspool result --dtype f4'
        cat m.pbm | run -n 2 --domain /dev/stdin --merge grid:all.raw sh -c "$k"; wc -c <all.raw"#
        => "status 0; 32";

    a_piped_domain_outlasts_a_run on &ALL[..2], r#"
        k='cmp $DC_DOMAIN m.pbm && { [ $DC_SUBTASK = 0 ] || [ -e fixed ]; } && head -c $((DC_CELLS * 4)) /dev/zero | dcspool result --dtype f4'
        cat m.pbm | run -n 2 --keep-going --domain /dev/stdin --merge grid:all.raw sh -c "$k"; runs=1
        touch fixed; run --resume; wc -c <all.raw"#
        => "status 1; status 0; 32";

    mpi_ranks_share_cores_on_request on ALL, r#"
        k='touch up.$DC_RANK; until [ $(ls up.* | wc -l) = 9 ]; do sleep 0.05; done'
        run --mpi=native --oversubscribe -n 9 sh -c "$k"; field end done"#
        => "status 0; 9";

    a_directory_is_resumed_with_its_input_and_reported on ALL, r#"
        echo input >in
        run --local --spool job --keep -n 1 sh -c 'cat; test -e fixed' <in; touch fixed
        run --resume job; dcrun --report job --json >events.1; runs=1; field report runs"#
        => "input; status 1; input; status 0; 2";
}

#[test]
fn plans_and_resumes_use_all_nodes_of_an_allocation() {
    let script = r#"
        dcrun --plan -q --domain m.pbm | grep '^job\|^node'
        dcrun --plan -q --domain m.pbm --json | grep -c '"event":"machine"'
        k='test -e fixed && touch up.$DC_RANK && until [ $(ls up.* | wc -l) = 4 ]; do sleep 0.05; done'
        run --local --spool job -n 4 sh -c "$k"; touch fixed
        run --resume job; grep -o '"node":"n."' events.2 | sort -u"#;
    let (out, _) = run_scenario(ScenarioBackend::Allocation, &OneHostCluster::start(), script);
    let expected = [
        "job job on 2 nodes: 4 cores allowed, 4 ranks, 4 at a time",
        "node n1: 2 cores, 2 subtasks, 4 cells",
        "node n2: 2 cores, 2 subtasks, 4 cells",
        "2",
        "status 1",
        "status 0",
        r#""node":"n1""#,
        r#""node":"n2""#,
    ];
    assert_eq!(out.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn ranks_that_share_cores_spread_over_all_nodes() {
    for mpi in ["native", "none"] {
        let script = format!(
            "run --mpi={mpi} --oversubscribe -n 8 sh -c 'touch up.$DC_RANK; until [ $(ls up.* | wc -l) = 8 ]; do sleep 0.05; done'
            grep started events.1 | grep -c n1"
        );
        assert_eq!(
            run_scenario(ScenarioBackend::Cluster, &OneHostCluster::start(), &script).0,
            "status 0\n4\n",
            "{mpi}"
        );
    }
}
