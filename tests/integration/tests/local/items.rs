//! `dcrun --items`, as dc-items(7) describes it.

use dc_integration::installed::blocks;
use dc_integration::{Finished, Scratch, Small, Terminal, events, until};
use dc_test_support::process::{self, Process};
use dc_test_support::random::{Random, count};
use nix::sys::signal::Signal;
use std::fs;
use std::io::Read;
use std::process::Stdio;

fn lines(numbers: impl Iterator<Item = u64>) -> String {
    numbers.map(|number| format!("{number}\n")).collect()
}

fn sh(place: &Scratch, line: &str) -> Finished {
    place.ask("bash").arg("-c").arg(format!("set -o pipefail; {line}")).run()
}

fn frame(kind: u8, number: u64, bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_le_bytes()[..], &[kind], &number.to_le_bytes(), bytes].concat()
}

#[test]
fn any_filter_gives_what_it_gives_alone() {
    let place = Scratch::new();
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
        let done = sh(&place, &format!("dcrun -n 3 --oversubscribe --items {input} {filter}")).ends_with(0);
        assert!(done.stdout == wanted, "{filter}");
    }
    let done = sh(&place, "seq 30000 | dcrun --items - --unordered cat | sort -n").ends_with(0);
    assert_eq!(done.says(&["30,000 items answered"]).out(), lines(1..=30_000));
    place.nothing_runs();
    place.nothing_is_left();
}

#[test]
fn the_examples_of_the_page() {
    let place = Scratch::new();
    let all = blocks("dc-items.7", Some("EXAMPLES"));
    all.iter().for_each(|block| drop(sh(&place, &block.commands().join(" && ")).ends_with(0)));
    assert!(fs::read_to_string(place.path("roots")).unwrap().ends_with("\n316.228\n"));
    assert!(fs::read_to_string(place.path("all.txt")).unwrap().ends_with("\n1000: 2 2 2 5 5 5\n"));
    assert!(!place.path("run1").exists());

    fs::rename(place.write("text", &all[2].text), place.script("reverse.py", "")).unwrap();
    let items = [b"".to_vec(), b"a\nb\0".to_vec(), (0..3_000_000).map(|it| it as u8).collect()];
    let input: Vec<u8> = (0..).zip(&items).flat_map(|(number, item)| frame(1, number, item)).collect();
    let reversed =
        |(number, item): (u64, &Vec<u8>)| frame(2, number, &Vec::from_iter(item.iter().rev().copied()));
    let framed = || place.dcrun("--items - --frames python3 reverse.py");
    let done = framed().run_with(&input).ends_with(0);
    assert!(done.stdout == (0..).zip(&items).flat_map(reversed).collect::<Vec<u8>>());
    framed().run_with(&frame(1, 1, b"")).ends_with(125).says(&["has item 1 where item 0 is due"]);
    framed().run_with(b"text, not frames\n").ends_with(125).says(&["the limit is 64 MiB"]);
    let chatty = place.dcrun("--items - --frames").script("echo some text, no frames; cat");
    chatty.run_with(&input[..13]).ends_with(125).says(&["the output of worker", "must be frames"]);
}

#[test]
fn a_caller_exchanges_notes_with_workers_and_learns_of_their_deaths() {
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
    let place = Scratch::new();
    place.write("both.py", BOTH);
    let done = sh(&place, "ulimit -c 0; python3 both.py").ends_with(0);
    let wanted =
        "5 1 what?\n2 0 a!\n6 1 killed by SIGABRT\n3 1 killed by SIGABRT\n5 2 what?\n2 2 b!\nb'' 0\n";
    assert_eq!((done.out().as_str(), done.err().as_str()), (wanted, ""));
}

#[test]
fn a_bar_counts_items() {
    let place = Scratch::new();
    place.write("in", lines(1..=4));
    place.script(
        "worker",
        "while read a; do until [ $a != 4 ] || [ -e go ]; do sleep 0.05; done; echo $a; done",
    );
    let mut terminal = Terminal::start(&place.dcrun("-n 1 --items in ./worker").env("TERM", "xterm"));
    terminal.shows("75 %, 3 of 4 items answered");
    place.write("go", "");
    terminal.shows("4 items answered in");
    assert_eq!(terminal.status(), 0);
}

#[test]
fn an_item_that_kills_is_named_and_a_resume_does_only_that() {
    let place = Scratch::new();
    // `tee` logs each item that a worker receives; awk buffers.
    place.script("worker", r#"tee -a seen | awk '$1 == "bad" { exit 3 } { print $1 }'"#);
    let input = |bad: &str, first: &str| format!("{first}\n{}{bad}\n{}", lines(2..1234), lines(1235..=2000));
    let run = || place.dcrun("--continue job --items in ./worker").run();
    place.write("in", input("bad", "1"));
    let done = run().ends_with(3).says_in_a_line(&["line 1234 kills its worker (exit status 3", "\"bad\""]);
    assert_eq!(done.says(&["1 item has no answer"]).out(), lines((1..=2000).filter(|it| *it != 1234)));

    assert!(place.dcrun("--report job").run().out().contains("the log has 1,999 answers"));

    place.write("in", input("1234", "one"));
    run().ends_with(125).says_in_a_line(&["is not the input of the earlier run", "line 1"]);
    place.write("in", lines(1..=1000));
    run().ends_with(125).says(&["it ends before line 1001"]);
    let other = place.dcrun("--continue job --items in --unordered ./worker").run();
    other.ends_with(125).says(&["other items"]);

    // A crash may leave a torn record.
    let log = place.path("job/answers.000001");
    fs::write(&log, [fs::read(&log).unwrap(), vec![1; 50]].concat()).unwrap();
    place.write("in", input("1234", "1") + "2001\n");
    place.write("seen", "");
    let done = run().ends_with(0).says(&["1,999 of them from the log"]);
    assert_eq!(done.out(), lines(1..=2001));
    assert_eq!(sh(&place, "sort -n seen").out(), "1234\n2001\n");
    assert!(!place.path("job").exists());
}

#[test]
fn wrong_workers_and_wrong_input_are_clear_errors() {
    let place = Scratch::new();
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
        sh(&place, &format!("dcrun {line}")).ends_with(status).says(&[said]);
    }
    assert!(place.path("few/job").exists() && !place.path("few/answers.000001").exists());
    assert!(!place.path("all").exists());
    place.nothing_runs();
    place.nothing_is_left();
}

#[test]
fn a_run_is_stopped_as_any_job() {
    let place = Scratch::new();
    let closed = sh(&place, "dcrun --items <(yes) cat | head -n 2").ends_with(141);
    assert_eq!((closed.out(), closed.err()), ("y\ny\n".to_owned(), String::new()));

    place.script("worker", r#"while read a; do [ $a != 3 ] || [ -e go ] || sleep 600; echo $a; done"#);
    let limited = place.dcrun("-n 1 -t 1s --spool job --items - ./worker").run_with(b"1\n2\n3\n4\n");
    limited.ends_with(124).says(&["the time limit is reached", "dcrun --resume"]);
    place.dcrun("--resume job").run().ends_with(125).says(&["standard input is not the input"]);
    place.write("in", "1\n2\n3\n4\n");
    let running = place.ask("sh").arg("-c").arg("exec dcrun --resume job -t 0 <in").start();
    running.prints("2");
    running.signal(Signal::SIGINT);
    running.finish().ends_with(130).says(&["2 items answered"]);
    place.write("go", "");
    let done = sh(&place, "dcrun --resume job -t 0 <in").ends_with(0).says(&["2 of them from the log"]);
    assert_eq!(done.out(), "1\n2\n3\n4\n");
    place.nothing_runs();
    place.nothing_is_left();
}

/// Kills one of a cluster's processes, or a node, and returns a description of the victim.
fn kill_some(cluster: &mut Small, nodes: &mut [&str; 2], random: &mut Random) -> &'static str {
    let all = process::tagged("XDG_STATE_HOME", cluster.path("state"));
    let what = ["awk", "awk", "dc-keeper", "dc-dealer", "node"][random.below(5) as usize];
    if what != "node" {
        let named: Vec<&Process> = all.iter().filter(|it| it.name == what).collect();
        let victim = named.get(random.below(named.len().max(1) as u64) as usize);
        return if victim.is_some_and(|it| process::signal(it.pid, Signal::SIGKILL)) {
            what
        } else {
            "nothing"
        };
    }
    cluster.kill("dcd");
    let own = cluster.path(&format!("node-{}", nodes[0])).display().to_string();
    let is_its = |it: &&Process| {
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
fn each_answer_comes_once_whatever_is_killed() {
    const WORKER: &str = r#"{ printf "%d %d %080d\n", $1, 2 * $1, 0 }"#;
    let (items, kills) = (count("DC_ITEMS_KILLED", 100_000), count("DC_ITEM_KILLS", 6));
    let (mut cluster, mut random) = (Small::start(), Random::of_this_run("items"));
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
                kill_some(&mut cluster, &mut nodes, &mut random)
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
        let events = events::parse(&fs::read_to_string(cluster.path("events")).unwrap());
        let from_log = events::only(&events, "items")["from_log"].as_u64().unwrap();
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
