//! `dcrun --items`, as dc-items(7) describes it.

use dc_integration::installation::man_page_blocks;
use dc_integration::{FinishedCommand, OneHostCluster, PtySession, TestDir, events, until};
use dc_test_support::process::{self, ProcessSnapshot};
use dc_test_support::random::{TestRng, count_from_env};
use nix::sys::signal::Signal;
use std::fs;
use std::io::Read;
use std::process::Stdio;

fn lines(numbers: impl Iterator<Item = u64>) -> String {
    numbers.map(|number| format!("{number}\n")).collect()
}

fn sh(place: &TestDir, line: &str) -> FinishedCommand {
    place.command("bash").arg("-c").arg(format!("set -o pipefail; {line}")).run()
}

fn frame(kind: u8, number: u64, bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_le_bytes()[..], &[kind], &number.to_le_bytes(), bytes].concat()
}

#[test]
fn filter_output_is_the_same_as_without_dc() {
    let place = TestDir::new();
    place.write("many", lines(1..=30_000));
    place.write("odd", b"\n\r\n\xff\0 x\nno end");
    for (input, filter) in [
        ("many", "awk '{ print sqrt($1) }'"),
        ("many", "python3 -c 'import sys\nfor line in sys.stdin: print(int(line) + 1)'"),
        // This filter writes nothing before the end of its input.
        ("many", "sh -c 'tac | tac'"),
        ("many", "cat /dev/stdin"),
        ("odd", "tr x y"),
        ("/dev/null", "grep ."),
    ] {
        let wanted = sh(&place, &format!("{filter} <{input} | sed '$a\\'")).stdout;
        let done =
            sh(&place, &format!("dcrun -n 3 --oversubscribe --items {input} {filter}")).assert_status(0);
        assert!(done.stdout == wanted, "{filter}");
    }
    let done = sh(&place, "seq 30000 | dcrun --items - --unordered cat | sort -n").assert_status(0);
    assert_eq!(done.assert_stderr(&["30,000 items answered"]).stdout_text(), lines(1..=30_000));
    place.assert_no_processes();
    place.assert_no_leftovers();
}

#[test]
fn items_man_page_examples_run() {
    let place = TestDir::new();
    let all = man_page_blocks("dc-items.7", Some("EXAMPLES"));
    all.iter().for_each(|block| drop(sh(&place, &block.commands().join(" && ")).assert_status(0)));
    assert!(fs::read_to_string(place.path("roots")).unwrap().ends_with("\n316.228\n"));
    assert!(fs::read_to_string(place.path("all.txt")).unwrap().ends_with("\n1000: 2 2 2 5 5 5\n"));
    assert!(!place.path("run1").exists());

    fs::rename(place.write("text", &all[2].text), place.write_script("reverse.py", "")).unwrap();
    let items = [b"".to_vec(), b"a\nb\0".to_vec(), (0..3_000_000).map(|it| it as u8).collect()];
    let input: Vec<u8> = (0..).zip(&items).flat_map(|(number, item)| frame(1, number, item)).collect();
    let reversed =
        |(number, item): (u64, &Vec<u8>)| frame(2, number, &Vec::from_iter(item.iter().rev().copied()));
    let framed = || place.dcrun("--items - --frames python3 reverse.py");
    let done = framed().run_with_stdin(&input).assert_status(0);
    assert!(done.stdout == (0..).zip(&items).flat_map(reversed).collect::<Vec<u8>>());
    framed()
        .run_with_stdin(&frame(1, 1, b""))
        .assert_status(125)
        .assert_stderr(&["has item 1 where item 0 is due"]);
    framed().run_with_stdin(b"text, not frames\n").assert_status(125).assert_stderr(&["the limit is 64 MiB"]);
    let chatty = place.dcrun("--items - --frames").shell_kernel("echo some text, no frames; cat");
    chatty
        .run_with_stdin(&input[..13])
        .assert_status(125)
        .assert_stderr(&["the output of worker", "must be frames"]);
}

#[test]
fn caller_exchanges_notes_with_workers_and_sees_them_die() {
    const BOTH: &str = r#"
import os, struct, subprocess, sys
def talk(source, sink):
    def say(kind, number, data=b""):
        sink.write(struct.pack("<IBQ", len(data), kind, number) + data)
        sink.flush()
    def hear():
        length, kind, number = struct.unpack("<IBQ", source.read(13) or sys.exit())
        return kind, number, source.read(length)
    return say, hear
if "DC_ITEMS" in os.environ:
    say, hear = talk(sys.stdin.buffer, sys.stdout.buffer)
    while True:
        _, item, data = hear()
        if data == b"die":
            os.abort()
        say(5, 0, b"what?")
        say(2, item, data + hear()[2])
line = "dcrun -q -n 1 --restarts 0 --items - --frames --unordered python3 both.py".split()
dcrun = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
say, hear = talk(dcrun.stdout, dcrun.stdin)
say(4, 0)
for item, data in enumerate([b"a", b"die", b"b"]):
    say(1, item, data)
    for _ in range(2):
        kind, number, text = hear()
        print(kind, number, text.decode().split(" on ")[0])
        if kind == 5:
            say(5, number, b"!")
dcrun.stdin.close()
print(dcrun.stdout.read(), dcrun.wait())
"#;
    let place = TestDir::new();
    place.write("both.py", BOTH);
    let done = sh(&place, "ulimit -c 0; python3 both.py").assert_status(0);
    let wanted =
        "5 1 what?\n2 0 a!\n6 1 killed by SIGABRT\n3 1 killed by SIGABRT\n5 2 what?\n2 2 b!\nb'' 0\n";
    assert_eq!((done.stdout_text().as_str(), done.stderr_text().as_str()), (wanted, ""));
}

#[test]
fn progress_bar_counts_items() {
    let place = TestDir::new();
    place.write("in", lines(1..=4));
    place.write_script(
        "worker",
        "while read a; do until [ $a != 2 ] || [ -e go ]; do sleep 0.05; done; echo $a; done",
    );
    let mut terminal = PtySession::start(&place.dcrun("-n 1 --items in ./worker").env("TERM", "xterm"));
    terminal.wait_for_text("25 %, 1 of 4 items answered");
    place.write("go", "");
    terminal.wait_for_text("4 items answered in");
    assert_eq!(terminal.wait_for_exit(), 0);
}

#[test]
fn fatal_item_is_named_and_resume_retries_only_it() {
    let place = TestDir::new();
    // `tee` logs each item that a worker receives; awk buffers.
    place.write_script("worker", r#"tee -a seen | awk '$1 == "bad" { exit 3 } { print $1 }'"#);
    let input = |bad: &str, first: &str| format!("{first}\n{}{bad}\n{}", lines(2..1234), lines(1235..=2000));
    let run = || place.dcrun("--continue job --items in ./worker").run();
    place.write("in", input("bad", "1"));
    let done =
        run().assert_status(3).assert_stderr_line(&["line 1234 kills its worker (exit status 3", "\"bad\""]);
    assert_eq!(
        done.assert_stderr(&["1 item has no answer"]).stdout_text(),
        lines((1..=2000).filter(|it| *it != 1234))
    );

    assert!(place.dcrun("--report job").run().stdout_text().contains("the log has 1,999 answers"));

    place.write("in", input("1234", "one"));
    run().assert_status(125).assert_stderr_line(&["is not the input of the earlier run", "line 1"]);
    place.write("in", lines(1..=1000));
    run().assert_status(125).assert_stderr(&["it ends before line 1001"]);
    let other = place.dcrun("--continue job --items in --unordered ./worker").run();
    other.assert_status(125).assert_stderr(&["other items"]);

    // A crash may leave a torn record.
    let log = place.path("job/answers.000001");
    fs::write(&log, [fs::read(&log).unwrap(), vec![1; 50]].concat()).unwrap();
    place.write("in", input("1234", "1") + "2001\n");
    place.write("seen", "");
    let done = run().assert_status(0).assert_stderr(&["1,999 of them from the log"]);
    assert_eq!(done.stdout_text(), lines(1..=2001));
    assert_eq!(sh(&place, "sort -n seen").stdout_text(), "1234\n2001\n");
    assert!(!place.path("job").exists());
}

#[test]
fn wrong_workers_and_wrong_input_are_clear_errors() {
    let place = TestDir::new();
    place.write("in", lines(1..=100));
    for (line, status, said) in [
        ("-n 1 --spool few --items in grep -v ^7$", 125, "too few answers: 99 for 100 items"),
        ("--items in sed p", 125, "too many answers"),
        ("--items in awk '{ print } END { print NR }'", 125, "too many answers"),
        ("--items in sh -c 'exit 4'", 4, "ended before it read an item: exit status 4"),
        ("--items in sh -c 'cat; exit 5'", 5, "failed after its last answer"),
        ("--items in sh -c 'read a; exit 6'", 6, "died of 10 items and answered none"),
        ("--items in --merge concat:all sh -c 'read a; exit 6'", 6, "is set aside"),
        (
            "-n 1 --items in sh -c 'while read a; do [ $a != 7 ] || kill -9 0; echo $a; done'",
            137,
            "line 7 kills",
        ),
        ("--items /dev/zero cat", 125, "has a line of more than 64 MiB"),
        ("-n 1 --items in cat /dev/zero", 125, "the output of worker 0 has a line of more than 64 MiB"),
        ("--items none cat", 125, "cannot read"),
        ("--items . cat", 125, "cannot read"),
        ("--items in --merge concat:in cat", 125, "this is the file of the items"),
        ("--items in -o out cat", 125, "-o does not work with --items"),
        ("--items in cat >/dev/full", 125, "cannot write standard output"),
        ("--frames cat", 125, "--items"),
    ] {
        sh(&place, &format!("dcrun {line}")).assert_status(status).assert_stderr(&[said]);
    }
    assert!(place.path("few/job").exists() && !place.path("few/answers.000001").exists());
    assert!(!place.path("all").exists());
    place.assert_no_processes();
    place.assert_no_leftovers();
}

#[test]
fn items_run_stops_like_any_job() {
    let place = TestDir::new();
    let closed = sh(&place, "dcrun --items <(yes) cat | head -n 2").assert_status(141);
    assert_eq!((closed.stdout_text(), closed.stderr_text()), ("y\ny\n".to_owned(), String::new()));

    place.write_script("worker", r#"while read a; do [ $a != 3 ] || [ -e go ] || sleep 600; echo $a; done"#);
    let limited = place.dcrun("-n 1 -t 1s --spool job --items - ./worker").run_with_stdin(b"1\n2\n3\n4\n");
    limited.assert_status(124).assert_stderr(&["the time limit is reached", "dcrun --resume"]);
    place
        .dcrun("--resume job -t 0")
        .run()
        .assert_status(125)
        .assert_stderr(&["standard input is not the input"]);
    place.write("in", "1\n2\n3\n4\n");
    let running = place.command("sh").arg("-c").arg("exec dcrun --resume job -t 0 <in").start();
    running.wait_for_stdout("2");
    running.signal(Signal::SIGINT);
    running.finish().assert_status(130).assert_stderr(&["2 items answered"]);
    place.write("go", "");
    let done =
        sh(&place, "dcrun --resume job -t 0 <in").assert_status(0).assert_stderr(&["2 of them from the log"]);
    assert_eq!(done.stdout_text(), "1\n2\n3\n4\n");
    place.assert_no_processes();
    place.assert_no_leftovers();
}

/// Kills one of a cluster's processes, or a node, and returns a description of the victim.
fn kill_random_victim(
    cluster: &mut OneHostCluster,
    nodes: &mut [&str; 2],
    random: &mut TestRng,
) -> &'static str {
    let all = process::with_env_variable("XDG_STATE_HOME", cluster.path("state"));
    let what = ["awk", "awk", "dc-keeper", "dc-dealer", "node"][random.below(5) as usize];
    if what != "node" {
        let named: Vec<&ProcessSnapshot> = all.iter().filter(|it| it.name == what).collect();
        let victim = named.get(random.below(named.len().max(1) as u64) as usize);
        return if victim.is_some_and(|it| process::signal(it.pid, Signal::SIGKILL)) {
            what
        } else {
            "nothing"
        };
    }
    cluster.kill("dcd");
    let own = cluster.path(&format!("node-{}", nodes[0])).display().to_string();
    let is_its = |it: &&ProcessSnapshot| {
        fs::read_to_string(format!("/proc/{}/cmdline", it.pid)).is_ok_and(|it| it.contains(&own))
    };
    for starter in process::all().iter().filter(is_its) {
        process::signal(starter.pid, Signal::SIGKILL);
    }
    cluster.spawn("dcd", &["--name", nodes[0]]);
    nodes.rotate_left(1);
    what
}

#[test]
fn each_item_is_answered_once_whatever_is_killed() {
    const WORKER: &str = r#"{ printf "%d %d %080d\n", $1, 2 * $1, 0 }"#;
    let (items, kills) = (count_from_env("DC_ITEMS_KILLED", 100_000), count_from_env("DC_ITEM_KILLS", 6));
    let (mut cluster, mut random) = (OneHostCluster::start(), TestRng::for_test("items"));
    let (mut nodes, mut killed) = (["n1", "n2"], Vec::new());
    fs::write(cluster.path("in"), lines(0..items)).unwrap();
    let wanted: String = (0..items).map(|item| format!("{item} {} {:080}\n", 2 * item, 0)).collect();
    // The output positions at which something is killed; every third victim is dcrun. Unread output keeps dcrun from
    // running ahead.
    let mut places: Vec<usize> =
        (0..kills).map(|_| random.below(wanted.len() as u64 * 2 / 3) as usize).collect();
    places.sort_unstable();
    let (mut places, mut shown) = (places.into_iter().enumerate(), 0);
    let args = ["--continue", "job", "--json=events", "--items", "in", "awk", WORKER];
    loop {
        let errors = fs::File::options().create(true).append(true).open(cluster.path("said")).unwrap();
        let mut dcrun =
            cluster.command("dcrun", &args).stdout(Stdio::piped()).stderr(errors).spawn().unwrap();
        let (mut stdout, mut output) = (dcrun.stdout.take().unwrap(), Vec::new());
        let is_killed = places.by_ref().any(|(index, place)| {
            stdout.by_ref().take(place.saturating_sub(output.len()) as u64).read_to_end(&mut output).unwrap();
            killed.push(if index % 3 == 2 {
                "dcrun"
            } else {
                kill_random_victim(&mut cluster, &mut nodes, &mut random)
            });
            index % 3 == 2 && dcrun.kill().is_ok()
        });
        stdout.read_to_end(&mut output).unwrap();
        let status = until("dcrun's end", || dcrun.try_wait().unwrap());
        let story =
            format!("{status} after {killed:?}\n{}", fs::read_to_string(cluster.path("said")).unwrap());
        assert!(wanted.as_bytes().starts_with(&output), "{story}");
        if is_killed {
            assert_eq!(status.code(), None, "{story}");
            shown = output.iter().filter(|byte| **byte == b'\n').count() as u64;
            continue;
        }
        assert!(status.success() && output.len() == wanted.len(), "{story}");
        let events = events::parse_events(&fs::read_to_string(cluster.path("events")).unwrap());
        let from_log = events::only_event(&events, "items")["from_log"].as_u64().unwrap();
        assert!((shown..=items).contains(&from_log), "{from_log} from the log, {shown} shown: {story}");
        break;
    }
    killed.retain(|what| *what != "nothing");
    println!(
        "trust: {items} items, kills of workers, dealers, nodes and dcrun: {} kills, seed {}",
        killed.len(),
        random.seed()
    );
}
