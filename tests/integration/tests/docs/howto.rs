//! dc-howto(7), typed as shown.

use dc_integration::installation::{Installation, man_page_blocks};
use dc_integration::{PtySession, until, workspace_root};

#[test]
fn every_answer_works_as_written() {
    let at = Installation::new();
    // These stand in for programs that dc only starts.
    at.write("../.local/bin/conda", "#!/bin/sh\nshift 3; exec \"$@\"\n");
    at.write(
        "../.local/bin/jupyter",
        "#!/bin/sh\necho 'http://localhost:8888/?token=1' >&2; exec sleep 600\n",
    );
    let blocks = man_page_blocks("dc-howto.7", None);
    at.write(&blocks[0].file, &blocks[0].text);
    let mut printed = String::new();
    for command in blocks.iter().flat_map(|block| block.commands()) {
        if command.contains("--pty") {
            let mut terminal = PtySession::start(&at.sh(&command));
            terminal.type_keys("echo job-${DC_JOB_ID:+has-a-number}; exit\n");
            terminal.wait_for_text("job-has-a-number");
            assert_eq!(terminal.wait_for_exit(), 0);
            continue;
        }
        let done = at.run_ok(&command);
        printed += &(done.stdout_text() + &done.stderr_text());
    }
    for part in [
        "5,20,done",
        "keeps 3 rows, and runs 2",
        "  subtask 3 (rate=0): exit status 2",
        "the results of 4 of 5 rows",
        "keeps 4 rows, and runs 1",
        "keeps 3 tasks, and runs 1",
        "loss=25",
        "waits for its start time",
        "30 2 * * *",
    ] {
        assert!(printed.contains(part), "{part} is not in:\n{printed}");
    }
    assert!(
        at.run_ok("dcctl personal start; dcqueue -a; dcctl personal stop")
            .stdout_text()
            .contains("interactive")
    );
    assert_eq!(at.read("night.csv"), at.read("out.csv"));
    assert!(at.read("sorted.csv").contains("4,50,done"));
    assert_eq!(at.read("rate-10.txt") + &at.read("told"), "loss=20\ncompleted\n");
    until("the end of the queue", || at.test_dir.live_processes().is_empty().then_some(()));
}

#[test]
fn no_answer_has_more_than_ten_lines() {
    let page = std::fs::read_to_string(workspace_root().join("man/dc-howto.7")).unwrap();
    for answer in page.split("\n.Ss ").skip(1) {
        let lines = answer.lines().take_while(|line| *line != ".Ed");
        assert!(lines.count() <= 10, "{answer}");
    }
}
