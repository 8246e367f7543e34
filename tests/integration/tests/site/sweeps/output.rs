//! What a sweep prints, and where its output goes.

use super::Desk;
use dc_integration::PtySession;

#[test]
fn files_and_dclog_name_rows_by_their_values() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        desk.output("dcrun -o {x}.txt $SWEEP; dcrun -o {x}.txt $SWEEP");
        assert_eq!(desk.output("cat 2.txt; tail -n 1 out.csv"), "y=4 3,6,done");
        assert!(desk.output("dclog last").contains("/3.txt (x=3) <== y=6"));
        desk.run("echo a/b >>runs.csv; dcrun -o {x}.txt $SWEEP", 125).assert_stderr(&["row x=a/b"]);
    }
}

#[test]
fn a_committed_result_counts_before_what_is_printed() {
    let desk = Desk::on_one_machine();
    let script = "dcrun --merge table:out.csv sh -c 'echo chatter; echo y=1 | dcspool result'; cat out.csv";
    assert_eq!(desk.output(script), "chatter subtask,name,y,status 0,,1,done");
}

#[test]
fn printed_output_is_merged_even_if_it_is_empty_or_long() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        let table = "dcrun --subtasks runs.csv --merge table:out.csv sh -c '[ {x} = 2 ] || echo y={x}' >log";
        assert_eq!(desk.output(&format!("{table}; cat out.csv")), "x,y,status 1,1,done 2,,done 3,3,done");
        let concat = "dcrun --subtasks runs.csv --merge concat:all sh -c '[ {x} = 2 ] || seq {x}00000' >log";
        desk.output(&format!("{concat}; {{ seq 100000; seq 300000; }} | cmp - all"));
    }
}

#[test]
fn a_merge_that_cannot_succeed_is_announced_at_the_first_result() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        for (options, why) in
            [("sum:all.npy", "left no result"), ("sum:all.npy --result stdout", "opaque bytes")]
        {
            let line = format!(
                "exec dcrun --subtasks runs.csv --merge {options} sh -c 'echo 1; [ $0 = 1 ] || sleep 600' {{x}}"
            );
            let running = desk.command(&line).start();
            running.wait_for_stderr("the merge will fail: ");
            running.signal(nix::sys::signal::Signal::SIGTERM);
            running.finish().assert_stderr(&["(x=1)", why]);
        }
    }
}

#[test]
fn pythons_prints_reach_a_terminal_at_once() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        desk.dir.write(
            "train.py",
            "import os, time\nprint('epoch', 1)\nwhile not os.path.exists('go'): time.sleep(0.05)\n",
        );
        for options in ["", "--merge table:out.csv"] {
            let line = format!("rm -f go; unset PYTHONUNBUFFERED; exec dcrun {options} python3 train.py");
            let mut terminal = PtySession::start(&desk.command(&line));
            terminal.wait_for_text("epoch 1");
            desk.dir.write("go", "");
            assert_eq!(terminal.wait_for_exit(), 0);
        }
    }
}

#[test]
fn dclog_does_not_pass_off_a_later_jobs_file() {
    for desk in [Desk::on_one_machine(), Desk::on_cluster()] {
        assert_eq!(desk.run("dcrun -J first -o log echo one; dclog first", 0).stderr_text(), "");
        let at_once = desk.command("dcrun -o log sh -c 'sleep 0.1; echo two'; dclog first").run();
        at_once.assert_stderr(&["later job"]);
        assert_eq!(desk.run("touch -d '1 minute' log; dclog first", 1).stdout_text(), "");
    }
}

#[test]
fn memory_that_is_not_enforced_is_said_once() {
    let said = Desk::on_one_machine().run("dcrun --mem 10M $SWEEP", 0).stderr_text();
    assert_eq!(said.matches("--mem is not enforced").count(), 1, "{said}");
}

#[test]
fn common_slips_get_a_remedy_in_plain_words() {
    let desk = Desk::on_one_machine();
    desk.output(
        "printf '#!/bin/sh\\n#SBATCH -t 5\\n' >job; chmod +x job; echo a.dat >files; echo x >head.csv",
    );
    for (line, remedy) in [
        ("'echo hi'", "sh -c 'echo hi'"),
        ("A=1 env", "A=1 dcrun"),
        ("./job", "dcbatch obeys"),
        ("echo {x}", "--subtasks FILE"),
        ("true --subtasks runs.csv", "options go before"),
        ("-o {y}.txt $SWEEP", "{y} is no column"),
        ("-o no/file true", "make the directory"),
        ("--subtasks files echo", "put a header above"),
        ("--subtasks head.csv echo", "a line for each"),
        ("--commands files", "subtask 0 (a.dat)"),
        ("--detach true", "dcctl personal start"),
    ] {
        let said = desk.command(&format!("dcrun {line}")).run().assert_stderr(&[remedy]).stderr_text();
        assert!(!["rank", "kernel", "cell"].iter().any(|word| said.contains(word)), "{said}");
    }
}

#[test]
fn a_script_empties_the_file_that_another_has_written_while_it_waited() {
    let desk = Desk::on_cluster();
    desk.output("dcbatch -H -o log --wrap 'echo second'; dcbatch -W -o log --wrap 'echo first'");
    desk.output("dcctl release 1; dcctl wait 1");
    assert_eq!(desk.output("dclog 1"), "second");
}

#[test]
fn scripts_and_arrays_empty_files_that_another_cluster_has_numbered_alike() {
    let desk = Desk::on_cluster();
    desk.output("echo old | tee dc-1.out all.2; dcbatch -W --wrap 'echo script'");
    desk.output("dcbatch -W -a 1-2 -o all.%A --wrap 'echo task'");
    assert_eq!(desk.output("cat dc-1.out all.2 | xargs"), "script task task");
}

#[test]
fn a_restart_of_the_scheduler_adds_no_line_to_a_shared_file() {
    let mut desk = Desk::on_cluster();
    let row = "echo >>began; until [ -e go ]; do sleep 0.05; done; echo $DC_SUBTASK";
    desk.output(&format!(
        "dcrun --detach -i none -n 24 -o all sh -c '{row}'; until [ -e began ]; do sleep 0.05; done"
    ));
    let cluster = desk.cluster.as_mut().unwrap();
    cluster.kill_dcsched();
    cluster.start_dcsched();
    let expected = Vec::from_iter((0..24).map(|number| number.to_string())).join(" ");
    assert_eq!(desk.output("touch go; dcctl wait 1 >/dev/null; sort -n all"), expected);
}
