//! Programs that write restart files in virtual time.

use super::super::test_files::TestFiles;
use super::*;

const LISTING_MS: u64 = 50;

/// Plays a program's actions, with a listing every 50 ms. An action is `MS:PATH[=BYTES]`, which leaves the file open if
/// it ends in `+`, or `MS:stop` for a request to save before a stop with a grace of 30 s.
struct Player {
    files: TestFiles,
    tracker: GenerationTracker,
    open: BTreeSet<String>,
    /// Each generation as `MS:PATHS`, with its names after `>` if the program is told them.
    stored: Vec<String>,
    verdict: Verdict,
    now: Duration,
}

impl Player {
    fn play(options: &str, actions: &str, end_ms: u64) -> Self {
        let files = TestFiles::new(options);
        let tracker = GenerationTracker::new(files.rules(), Vec::new(), None);
        let verdict = Verdict::default();
        let mut player =
            Self { files, tracker, open: BTreeSet::new(), stored: Vec::new(), verdict, now: Duration::ZERO };
        for ms in (0..=end_ms).step_by(LISTING_MS as usize) {
            player.now = Duration::from_millis(ms);
            let prefix = format!("{ms}:");
            actions
                .split(' ')
                .filter_map(|action| action.strip_prefix(&prefix))
                .for_each(|action| player.act(action));
            player.look();
        }
        player
    }

    fn act(&mut self, action: &str) {
        if action == "stop" {
            return self.tracker.on_asked(self.now, Some(Duration::from_secs(30)));
        }
        let write = action.trim_end_matches('+');
        let (path, len) = write.split_once('=').unwrap_or((write, "100"));
        self.files.write(path, len.parse().unwrap(), self.now.as_millis() as u64);
        if write == action {
            self.open.remove(path);
        } else {
            self.open.insert(path.to_owned());
        }
    }

    fn look(&mut self) {
        let may_be_open = self.tracker.on_listing(self.now, self.files.list());
        self.tracker.on_searched(&may_be_open, &self.open, true);
        self.verdict = self.tracker.judge(self.now, None);
        let Some(generation) = self.verdict.whole.take() else { return };
        let mut line = format!("{}:{}", self.now.as_millis(), paths(&generation.files));
        if self.files.rules().names_checkpoint {
            line += &format!(">{}", generation.names.join(","));
        }
        self.stored.push(line);
        self.tracker.on_stored(generation);
        self.verdict = self.tracker.judge(self.now, None);
    }

    /// Ends the program right after these writes, which no search for writers sees.
    fn end(mut self, writes: &str, exit: Option<ProgramExit>) -> Verdict {
        self.now += Duration::from_millis(10);
        writes.split_whitespace().for_each(|write| self.act(write));
        self.tracker.on_listing(self.now, self.files.list());
        self.tracker.judge(self.now, exit)
    }
}

fn paths(files: &[MatchedFile]) -> String {
    files.iter().map(|file| &*file.path).collect::<Vec<_>>().join(" ")
}

fn stored(options: &str, actions: &str) -> Vec<String> {
    Player::play(options, actions, 60_000).stored
}

/// The files that count as being written if the program is killed at this time, after some last writes.
fn unfinished(options: &str, actions: &str, kill_ms: u64, last_writes: &str) -> String {
    paths(&Player::play(options, actions, kill_ms).end(last_writes, None).unfinished)
}

#[test]
fn a_marker_makes_a_save_whole_at_once_and_nothing_else_does() {
    let actions = "0:c1/a 20000:c1/b 20100:c1/end=0 30000:c2/a 30050:c2/b";
    assert_eq!(stored("c* done=end", actions), ["20100:c1/a c1/b c1/end"]);
    assert_eq!(unfinished("c* done=end", actions, 59_000, ""), "c2/a c2/b");
    let in_place = "0:d/a 0:d/b 50:d/end 1000:d/a 9000:d/b 9050:d/end 12000:d/a";
    assert_eq!(stored("d done=end", in_place), ["50:d/a d/b d/end", "9050:d/a d/b d/end"]);
    assert_eq!(unfinished("d done=end", in_place, 59_000, ""), "d/a");
    assert_eq!(
        stored("c* done=latest", "0:c1/a 5000:latest 6000:c2/a 9000:latest"),
        ["5000:c1/a latest", "9000:c2/a latest"]
    );
    assert_eq!(stored("c* done=end.%t ranks=2", "0:c1/a 50:c1/end.0 9000:c1/end.1").len(), 1);
}

#[test]
fn only_a_file_that_was_closed_before_the_kill_is_vouched_for() {
    for (options, actions, kill_ms, last_writes, wanted) in [
        ("state", "0:state 5000:state=40", 5500, "", "state"),
        ("state", "0:state", 5000, "state", ""),
        ("state", "0:state 5000:state=40+", 6000, "state", ""),
        ("state", "0:state 5000:state+", 6000, "", ""),
        ("c*", "0:c1/a 5000:c2/a=40 5100:c2/a=97", 5500, "", ""),
        ("c*", "0:c1/a 0:c1/b 5000:c2/a", 9000, "", ""),
        ("c*", "0:c1/a 0:c1/b 5000:c2/a 5100:c2/b", 5500, "", "c2/a c2/b"),
    ] {
        let closed = Player::play(options, actions, kill_ms).end(last_writes, None).evidence.closed;
        assert_eq!(Vec::from_iter(closed.iter().map(|file| &*file.path)).join(" "), wanted, "{actions}");
    }
}

#[test]
fn an_exit_with_an_error_finishes_no_save_unless_it_is_an_answer() {
    for (actions, last_write, is_whole) in [
        ("0:state", "state", false),
        ("0:state 5000:stop", "state=99", false),
        ("0:state 5000:stop", "state", true),
    ] {
        let verdict = Player::play("state", actions, 5000).end(last_write, Some(ProgramExit::WithError));
        assert_eq!(verdict.whole.is_some(), is_whole, "{actions} {last_write}");
    }
}

#[test]
fn an_open_shard_of_the_first_save_is_unfinished_and_an_open_log_is_not() {
    let unfinished = unfinished("d done=end", "0:d/log+ 100:d/shard0=40+", 100, "d/shard0 d/shard1=40");
    assert_eq!(unfinished, "d/shard0 d/shard1");
}

#[test]
fn the_marker_of_an_unstored_save_does_not_vouch_for_the_next() {
    for (last_write, is_unfinished) in [("d/a", true), ("d/status=5", false)] {
        let mut player = Player::play("d done=end", "", 0);
        for _ in 0..3 {
            player.now += Duration::from_millis(100);
            for write in ["d/status=5", "d/a", "d/b", "d/end"] {
                player.act(write);
            }
            player.tracker.on_listing(player.now, player.files.list());
        }
        assert_eq!(!player.end(last_write, None).unfinished.is_empty(), is_unfinished, "{last_write}");
    }
}

#[test]
fn a_fast_saver_is_stored_although_one_listing_found_its_file_empty() {
    let saves: Vec<String> = (1..10).map(|save| format!("{}:state={}", save * 300, 100 - save)).collect();
    let player = Player::play("state", &format!("250:state=0 {}", saves.join(" ")), 2700);
    assert!(!player.stored.is_empty());
}

#[test]
fn a_shard_that_is_newer_than_the_marker_at_the_first_listing_begins_a_save() {
    for (newer, is_whole) in [("d/s0", false), ("d/log", true)] {
        let mut player = Player::play("d done=end", "", 0);
        for (path, at_ms) in [("d/s1", 1), ("d/end", 2), (newer, 3)] {
            player.files.write(path, 100, at_ms);
        }
        player.look();
        assert_eq!(!player.stored.is_empty(), is_whole, "{newer}");
    }
}

#[test]
fn a_marker_that_never_appears_is_done_without() {
    let player = Player::play("c* done=typo", "0:c1/a 3000:c2/a", 9000);
    assert!(player.tracker.lacks_marker());
    assert_eq!(player.stored, ["3000:c1/a", "5000:c2/a"]);
}

#[test]
fn a_save_that_is_still_changing_is_not_stored() {
    let slow: Vec<String> = (0..16).map(|part| format!("{}:c1/s{part}", part * 1000)).collect();
    let generations = stored("c*", &slow.join(" "));
    assert!(generations.len() == 1 && generations[0].starts_with("17000:"), "{generations:?}");
    assert_eq!(stored("c*", "0:c1/a 0:c1/b 5000:c2/a 45000:c2/b").len(), 2);
    assert_eq!(stored("state", "0:state=0+ 9000:state"), ["11000:state"]);
    assert_eq!(stored("state", "0:state=10 1000:state=20 2000:state=30"), ["4000:state"]);
}

#[test]
fn a_save_with_fewer_files_is_whole_once_the_next_begins() {
    assert_eq!(
        stored("c*", "0:c1/a 0:c1/best 5000:c2/a 9000:c3/a"),
        ["2000:c1/a c1/best", "9000:c2/a", "11000:c3/a"]
    );
}

#[test]
fn a_stop_waits_for_the_save_as_long_as_its_end_is_unknown() {
    let first = "0:c1/a 0:c1/b 5000:stop 5100:c2/a";
    assert_eq!(stored("c*", &format!("{first} 25000:c2/b"))[1], "27000:c2/a c2/b");
    assert_eq!(stored("c*", &format!("{first} 5200:c2/b"))[1], "7200:c2/a c2/b");
    assert_eq!(stored("c*", "0:stop 100:c1/a 12000:c1/b")[0], "35800:c1/a c1/b");
    assert_eq!(stored("c*", "0:stop 100:c1/a"), ["27000:c1/a"]);
    assert_eq!(stored("state", "0:stop 100:state"), ["10100:state"]);
    assert_eq!(unfinished("c*", "0:stop 9000:c1/a 18000:c1/b 27000:c1/c", 30_000, ""), "c1/a c1/b c1/c");
}

#[test]
fn a_request_keeps_no_periodic_save_from_being_stored() {
    let saves = |growth: u64| {
        let writes = (1..12).map(|step| format!("{}:state={}", step * 5000, 100 + step * growth));
        format!("0:stop {}", writes.collect::<Vec<_>>().join(" "))
    };
    assert_eq!(stored("state", &saves(0))[0], "15000:state");
    assert_eq!(stored("state", &saves(50))[0], "37000:state");
}

#[test]
fn a_stop_signal_waits_only_while_a_save_may_be_written() {
    let is_saving = |options, actions, at_ms| Player::play(options, actions, at_ms).verdict.is_saving;
    assert!(is_saving("c*", "0:c1/a", 1000) && !is_saving("c*", "0:c1/a", 2000));
    assert!(is_saving("state", "0:state 5000:state=1+", 9000));
    assert!(!is_saving("out", "0:out/log=1+ 500:out/log=2+", 600));
    assert!(!is_saving("out", "0:out/log=1 500:out/log=2", 600));
}

#[test]
fn a_save_at_the_stop_signal_counts() {
    let whole = |actions, last_writes, exit| {
        let verdict = Player::play("c*", actions, 5000).end(last_writes, Some(exit));
        verdict.whole.map(|generation| paths(&generation.files))
    };
    assert_eq!(whole("5000:stop", "c1/a c1/b", ProgramExit::WithError).unwrap(), "c1/a c1/b");
    assert_eq!(whole("0:c1/a 0:c1/b 5000:stop", "c2/a", ProgramExit::Clean).unwrap(), "c2/a");
    assert_eq!(whole("0:c1/a 0:c1/b 5000:stop", "c2/a", ProgramExit::WithError), None);
    assert_eq!(whole("0:c1/a 0:c1/b 4900:c2/a=1+ 5000:stop", "c2/a", ProgramExit::Clean), None);
}

#[test]
fn a_file_that_is_listed_during_its_truncation_does_not_date_the_first_save() {
    let mut player = Player::play("state", "0:state", 5000);
    player.files.write("state", 0, 0);
    player.look();
    assert_eq!(player.verdict.first_save_ns, None);
    player.files.write("state", 100, 5000);
    player.look();
    assert_eq!(player.verdict.first_save_ns, Some(player.files.list()[0].stamp.modified_ns));
}

#[test]
fn an_open_log_is_no_save() {
    let inner = "0:out/log=1+ 100:out/c1/a 3000:out/log=2+ 3000:out/c2/a";
    assert_eq!(stored("out", inner), ["2100:out/c1/a", "5000:out/c1/a out/c2/a"]);
    assert_eq!(unfinished("out", inner, 3000, "out/log=3+"), "");
    assert_eq!(stored("d", "0:d/log=1+ 5000:d/state"), ["7000:d/state"]);
    assert_eq!(stored("d", "0:d/model=1+ 100:d/small 9000:d/model"), ["11000:d/model d/small"]);
    let only_log = Player::play("out", "0:out/log=1+", 3000).end("", None);
    assert!(only_log.unfinished.is_empty() && only_log.first_save_ns.is_none());
}

#[test]
fn a_log_that_is_closed_after_each_line_keeps_no_save_from_resting() {
    let lines: Vec<String> = (1..40).map(|line| format!("{}:d/log={line}", line * 500)).collect();
    assert_eq!(stored("d", &format!("0:d/state=999 {}", lines.join(" "))).len(), 1);
}

#[test]
fn a_kill_in_a_save_is_told_from_one_after_it() {
    assert_eq!(unfinished("state", "0:state 5000:state=90+", 6000, ""), "state");
    assert_eq!(unfinished("state", "0:state", 500, "state=0"), "state");
    assert_eq!(unfinished("state", "0:state 5000:state=40+", 6000, "state=97"), "state");
    assert_eq!(unfinished("state", "0:state 5000:state=40", 5500, ""), "");
    assert_eq!(unfinished("c*", "0:c1/a 0:c1/b 5000:c2/a", 6000, ""), "c2/a");
    assert_eq!(unfinished("c*", "0:c1/a 0:c1/b 5000:c2/a", 9000, ""), "");
    assert_eq!(unfinished("out", "0:out/c1/a 0:out/c1/b", 6000, "out/c2/=0"), "out/c2");
    assert_eq!(unfinished("d", "0:d/model 500:d/optimizer 9000:d/model", 9300, ""), "d/model");
    assert_eq!(unfinished("d", "0:d/last 0:d/best 9000:d/last", 9500, ""), "");
    assert_eq!(unfinished("{a,b}", "0:a 3000:b 6000:a", 6000, ""), "");
    assert_eq!(unfinished("state", "0:state+ 3000:state+", 6000, ""), "");
}

#[test]
fn saves_that_follow_each_other_within_the_rest_are_stored_from_the_second() {
    assert_eq!(stored("d", "0:d/s 1000:d/s 2000:d/s=0+"), ["1200:d/s"]);
    assert_eq!(stored("s.%t ranks=2", "0:s.0 0:s.1 1000:s.0 1000:s.1 2000:s.0"), ["1200:s.0 s.1"]);
    assert_eq!(unfinished("s.%t ranks=2", "0:s.0 0:s.1 1000:s.0", 9000, ""), "s.0 s.1");
}

#[test]
fn a_file_that_is_added_to_an_old_save_makes_no_generation() {
    assert_eq!(stored("c*", "0:c1/a 0:c1/b 5000:c2/a 5000:c2/b 9000:c1/eval").len(), 2);
}

#[test]
fn a_marker_that_is_no_longer_written_is_done_without() {
    let player = Player::play("s done=end", "0:s 0:end 3000:s 6000:s 9000:s", 12_000);
    assert!(player.tracker.lacks_marker() && player.stored.len() == 2, "{:?}", player.stored);
}

#[test]
fn an_old_marker_or_the_match_of_one_pattern_is_no_new_save() {
    assert_eq!(unfinished("c* done=end", "0:c3/a 0:c3/b 0:c3/end 5000:c3/a=90", 9000, ""), "c3/a");
    assert_eq!(unfinished("model optimizer", "0:model 0:optimizer 5000:model", 9000, ""), "model");
}

#[test]
fn a_file_that_never_rests_is_stored() {
    let writes: Vec<String> = (0..6).map(|at| format!("{}:state", at * 50)).collect();
    assert_eq!(stored("state", &writes.join(" ")), ["100:state", "250:state"]);
}

#[test]
fn numbered_and_alternating_files_are_generations_of_their_own() {
    assert_eq!(stored("r* told ranks=4", "500:r5 900:r6 1300:r7"), ["900:r5>r5", "1100:r6>r6", "1500:r7>r7"]);
    assert_eq!(stored("{a,b} told", "0:a 3000:b 6000:a"), ["2000:a>a", "5000:b>b", "8000:a>a"]);
    assert_eq!(stored("r*", "0:r0 5000:r1 10000:r0"), ["2000:r0", "7000:r1", "12000:r0"]);
    assert_eq!(stored("r*", "0:r100 5000:r200"), ["2000:r100", "7000:r200"]);
}

#[test]
fn numbered_parts_are_one_generation() {
    let actions = "0:s1 500:s2 1000:s3 9000:s1 9500:s2 20000:s3";
    let generations = stored("s*", actions);
    assert!(
        generations.len() == 2 && generations.iter().all(|line| line.ends_with(":s1 s2 s3")),
        "{generations:?}"
    );
}

#[test]
fn a_generation_waits_for_the_slowest_rank() {
    let actions = "0:s.0 9000:s.1 20000:s.0 29000:s.1 40000:s.0";
    assert_eq!(stored("s.%t ranks=2 told", actions), ["11000:s.0 s.1>s.0,s.1", "29200:s.0 s.1>s.0,s.1"]);
    assert_eq!(stored("s.* ranks=2 told", "900:s.10.1 1000:s.10.0"), ["3000:s.10.0 s.10.1>s.10.0,s.10.1"]);
}

#[test]
fn files_that_are_overwritten_one_by_one_are_never_mixed() {
    let actions = "0:d/model 500:d/optimizer 9000:d/model 19000:d/optimizer 50000:d/model";
    assert_eq!(stored("d", actions), ["2500:d/model d/optimizer", "21000:d/model d/optimizer"]);
}

#[test]
fn a_file_that_is_written_only_once_stops_no_generation() {
    assert_eq!(stored("d", "0:d/config 100:d/state 5000:d/state 9000:d/state").len(), 3);
    assert_eq!(stored("d", "0:d/last 100:d/best 5000:d/last 9000:d/last 13000:d/last 17000:d/last").len(), 3);
}

#[test]
fn a_status_file_beside_the_marker_begins_no_save() {
    let mut actions = Vec::new();
    for save_ms in [0, 2000, 4000, 6000] {
        actions.push(format!("{save_ms}:d/model {save_ms}:d/end"));
        actions.extend([200, 400, 600, 800].map(|ms| format!("{}:d/status", save_ms + ms)));
    }
    let player = Player::play("d done=end", &actions.join(" "), 7900);
    assert!(!player.tracker.lacks_marker() && player.verdict.unfinished.is_empty());
    assert_eq!(player.stored.last().unwrap(), "6000:d/end d/model d/status");
    assert!(paths(&player.end("d/model", None).unfinished).contains("d/model"));
}

#[test]
fn an_empty_file_in_an_old_save_does_not_put_the_marker_in_doubt() {
    let player = Player::play("c* done=end", "0:c1/a 0:c1/end 3000:c0/a=0 3000:c2/a", 4000);
    assert!(!player.tracker.lacks_marker());
}

#[test]
fn a_copy_of_an_old_save_is_no_new_one() {
    let generations = stored("c* told", "0:c1/a 5000:c2/a 10000:c1-backup/a");
    assert_eq!(generations, ["2000:c1/a>c1", "7000:c2/a>c2"]);
}

#[test]
fn numbered_parts_of_different_saves_stay_unfinished() {
    let actions = "0:p1 0:p2 0:p3 5000:p1 5000:p2 5000:p3 10000:p1 10000:p3";
    assert_eq!(unfinished("p*", actions, 30_000, ""), "p1 p3");
    // The file of a rank that an earlier job had is never written.
    let actions = "0:s.2 5000:s.0 5000:s.1 10000:s.0 10000:s.1";
    assert_eq!(unfinished("s.%t ranks=2", actions, 30_000, ""), "");
}

#[test]
fn an_open_shard_beside_a_marker_is_no_log() {
    let player = Player::play("d done=end", "0:d/a0 0:d/end 0:d/a1=40+", 300);
    assert!(player.tracker.logs().is_empty() && player.stored.is_empty(), "{:?}", player.stored);
}

#[test]
fn a_save_does_not_wait_for_the_line_of_a_log_that_has_followed_the_last_one() {
    let first_save = "0:d/log=5 1900:d/a 2050:d/b 2100:d/log=10";
    assert_eq!(unfinished("d", &format!("{first_save} 6000:d/a 6150:d/b"), 6150, ""), "");
    assert_eq!(unfinished("d", &format!("{first_save} 6000:d/a"), 6050, ""), "d/a");
}

#[test]
fn the_first_save_after_a_restart_is_stored_although_one_listing_found_it_empty() {
    let mut player = Player::play("save.*", "0:save.100", 5000);
    let last = player.tracker.last_save().cloned();
    player.tracker = GenerationTracker::new(player.files.rules(), player.files.list(), last);
    for (write, pause_ms) in [("save.200=0", LISTING_MS), ("save.200", 5000)] {
        player.act(write);
        player.look();
        player.now += Duration::from_millis(pause_ms);
    }
    player.look();
    assert_eq!(player.stored.len(), 2, "{:?}", player.stored);
}
