//! The table of what a restart goes on from.

use super::super::evidence::FileVersion;
use super::super::test_files::TestFiles;
use super::*;

/// Files are written in this order, each as `PATH[=BYTES]`; `!` after one marks it as being written, `?` as never seen
/// closed, and `-PATH` removes one. `stored` takes the newest save as the stored generation, and `inherited` as that of an earlier job.
/// `failed`, `failed-again`, `overwritten` and `restarts` are the other facts, and `rejected:NAME`
/// is the save of the failed restart. The result is the choice, then what moves aside.
fn choose(options: &str, history: &str) -> String {
    let mut files = TestFiles::new(options);
    let rules = files.rules();
    let mut stored = None;
    let mut unfinished = BTreeSet::new();
    let mut evidence = Evidence::default();
    let mut failed_restart = None;
    let mut rejected_save = "";
    for (at, word) in (0..).zip(history.split_whitespace()) {
        match word {
            "stored" | "inherited" => {
                let listing = files.list();
                let save = find_saves(&listing, &rules).remove(0);
                let names = if word == "stored" { save.names(&rules, None) } else { Vec::new() };
                stored = Some(Generation::from_files(save.all_files(), names));
            }
            "failed" => failed_restart = Some(FailedRestart::OwnFiles),
            "failed-again" => failed_restart = Some(FailedRestart::StoredGeneration),
            "restarts" | "overwritten" => {}
            _ if word.starts_with("rejected:") => rejected_save = &word["rejected:".len()..],
            _ if word.starts_with('-') => files.remove(&word[1..]),
            _ => {
                let write = word.trim_end_matches(['!', '?']);
                let (path, len) = write.split_once('=').unwrap_or((write, "100"));
                files.write(path, len.parse().unwrap(), at * 10);
                if word.ends_with('!') {
                    unfinished.insert(path.to_owned());
                } else if write == word {
                    evidence
                        .closed
                        .extend(files.list().iter().filter(|file| file.path == path).map(FileVersion::from));
                }
            }
        }
    }
    let choice = choose_restart(RestartFacts {
        rules: &rules,
        listing: &files.list(),
        stored: stored.as_ref(),
        unfinished: &unfinished,
        has_overwritten_save: history.contains("overwritten"),
        evidence: &evidence,
        are_copies: false,
        failed_restart,
        rejected_save,
        may_begin_again: history.contains("restarts"),
    });
    let point = match choice.point {
        RestartPoint::Own(own) => format!("own {}", own.names.join(",")),
        other => format!("{other:?}").to_lowercase(),
    };
    choice.aside.iter().fold(point, |line, path| format!("{line} -{path}"))
}

fn check(rows: &[(&str, &str, &str)]) {
    let mut wrong = Vec::new();
    for (options, history, wanted) in rows {
        let found = choose(options, history);
        if found != *wanted {
            wrong.push(format!("{options}: {history}: {found}, and not {wanted}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_marker_vouches_for_neither_another_rank_nor_another_stage() {
    let stages = "A/c1/w A/c1/end A/c2/w A/c2/end A/c3/w A/c3/end stored B/c1/w B/c1/end B/c2/w";
    let directories = "c1/r0/w c1/r0/end c1/r1/w c1/r1/end stored c2/r0/w c2/r1/w c2/r0/end";
    let only_first = "c1/r1/w c1/r0/w c1/r0/end stored c2/r0/w c2/r1/w c2/r0/end";
    check(&[
        ("*/c* done=end", stages, "own B/c1 -B/c2/w"),
        ("c*/r%t done=end", directories, "stored -c2/r0/end -c2/r0/w -c2/r1/w"),
        ("c*/r%t done=end", only_first, "own c2/r0,c2/r1"),
        ("c*/r%t done=end.%t", "c1/r0/w c1/r1/w c1/r0/end.0", "nowhere"),
    ]);
}

#[test]
fn files_that_were_not_stored_are_used() {
    check(&[
        ("state", "state", "own state"),
        ("state", "state stored", "own state"),
        ("state", "state stored state=7", "own state"),
        ("c*", "c1/a c1/b stored c2/a", "own c2"),
        ("out", "out/log out/c1/a out/c2/a", "own out"),
        ("r* told", "r1 stored r2 r3", "own r3"),
        ("r* told", "r1 stored r2.tmp r.log", "own r1"),
        ("s.%t ranks=2 told", "s.0 s.1 stored s.1 s.0", "own s.0,s.1"),
        ("d done=end", "d/a d/log=1 d/end stored d/log=2", "own d"),
        ("c* done=typo", "c1/a c2/a", "own c2"),
        ("c* told", "c1/a c1/b c2/a c2/b stored c1/eval c1-copy/a c-best/a", "own c2"),
        ("s.%t done=end.%t ranks=2", "s.0 end.0 s.1 end.1 stored s.0 end.0 s.1 end.1", "own s.0,s.1"),
        ("d done=end", "d/a=2 d/log=9 d/end stored d/log=20", "own d"),
        ("c* done=typo", "c1/a stored c2/a", "own c2"),
        ("c-* told", "c-6d7f.pt stored c-4a24b.pt", "own c-4a24b.pt"),
    ]);
}

#[test]
fn a_file_takes_the_place_of_a_stored_one_only_if_it_was_seen_closed_or_marked() {
    check(&[
        ("state", "state stored state=99?", "stored -state"),
        ("state", "state stored state=100?", "stored -state"),
        ("state", "state stored state=900?", "stored -state"),
        ("state", "state stored state state?", "stored -state"),
        ("state", "state inherited state?", "stored -state"),
        ("state", "state?", "own state"),
        ("r* told", "r1 stored r2 r3?", "own r2 -r3"),
        ("{a,b} told", "a stored b?", "stored -b"),
        ("c*", "c1/a stored c2/a? c3/a?", "stored -c2/a -c3/a"),
        ("c*", "c1/a inherited c2/a? c3/a?", "stored -c2/a -c3/a"),
        ("c* done=end", "c1/a c1/end stored c2/a? c2/end?", "own c2"),
        ("c* done=end", "c1/a c1/end stored c2/a c2/end c2/b?", "stored -c2/a -c2/b -c2/end"),
        ("d done=end", "d/a d/end stored d/a=200?", "stored -d/a"),
        ("d", "d/a d/b=5 stored d/a d/b=5?", "stored -d/a -d/b"),
        ("out", "out/c10/a stored out/c20/a out/plot?", "own out"),
        ("out", "out/c1/a stored out/c2/a out/c3/a out/c3/b?", "own out -out/c3/a -out/c3/b"),
        ("out", "out/c10/a stored out/c20/a? out/c30/a?", "stored -out/c20/a -out/c30/a"),
        ("out", "out/2016-10-13/a stored out/2016-10-14/a out/2016-10-15/a?", "own out -out/2016-10-15/a"),
    ]);
}

#[test]
fn missing_and_unfinished_files_give_way() {
    check(&[
        ("state", "state stored -state", "stored"),
        ("d", "d/a d/log=1 stored d/log=2 -d/a", "stored"),
        ("state", "state stored state!", "stored -state"),
        ("state", "state stored state=0", "stored -state"),
        ("state", "state inherited state!", "stored -state"),
        ("c*", "c1/a stored c2/a c2/b!", "stored -c2/a -c2/b"),
        ("c*", "c1/a stored c2/a c3/a!", "own c2 -c3/a"),
        ("c*", "c1/a stored c2/=0", "stored -c2"),
        ("c* done=end", "c1/a c1/end stored c2/a c2/end c3/a", "own c2 -c3/a"),
        ("d done=end", "d/a d/b d/end stored d/a", "stored -d/a"),
        (
            "out done=end",
            "out/c1/a out/c1/end stored out/c2/a out/c2/end out/log out/c3/a",
            "own out -out/c3/a",
        ),
        ("s.%t ranks=2", "s.0 s.1 stored s.0", "stored -s.0"),
        ("p%t/* ranks=2", "p0/0.5/U p1/0.5/U stored p0/1/U", "stored -p0/1/U"),
        ("s*.%t", "s1.0 s1.1 s2.0", "own s1.0,s1.1 -s2.0"),
        ("s*.%t", "s1.0 s1.1 s2.1 s3.1", "own s1.0,s1.1 -s2.1 -s3.1"),
        ("s*.%t", "s1.0 s1.1 s1.2 inherited s2.0 s2.1", "own s2.0,s2.1"),
        ("{a,b} told", "a stored b a!", "own b -a"),
        ("s.{a,b}", "s.a stored s.b s.a!", "own s.b -s.a"),
    ]);
}

#[test]
fn a_failed_restart_goes_back_to_the_stored_generation() {
    check(&[
        ("c*", "c1/a stored c2/a failed", "stored -c2/a"),
        ("c*", "c1/a stored c2/a c3/a failed", "own c2 -c3/a"),
        ("c*", "c1/a stored c2/a c3/a failed-again", "stored -c2/a -c3/a"),
        ("out", "out/c1/a stored out/log out/c2/a failed", "stored -out/c2/a"),
        ("state", "state inherited state failed", "stored -state"),
    ]);
}

#[test]
fn failed_restarts_try_each_earlier_save_before_the_beginning() {
    check(&[
        ("s.*", "s.10 s.20=40 failed-again rejected:s.20 restarts", "own s.10 -s.20"),
        ("c*", "c1/a c2/a c3/a failed-again rejected:c2 restarts", "own c1 -c2/a -c3/a"),
        ("c*", "c1/a c2/a failed-again rejected:c1 restarts", "beginning -c1/a -c2/a"),
        ("c* done=end", "c1/a c1/end c2/a c3/a c3/end failed rejected:c3", "own c1 -c2/a -c3/a -c3/end"),
    ]);
}

#[test]
fn the_beginning_needs_restarts_unless_nothing_was_saved() {
    check(&[
        ("state", "", "beginning"),
        ("c*", "c1/=0", "beginning -c1"),
        ("state", "state!", "nowhere"),
        ("state", "state=0!", "beginning -state"),
        ("state", "state=0! overwritten", "nowhere"),
        ("state", "state! restarts", "beginning -state"),
        ("c* done=end", "c1/a", "nowhere"),
        ("state", "state failed", "own state"),
        ("state", "state failed restarts", "beginning -state"),
        ("state", "state inherited state failed-again", "own state"),
        ("r* told", "r9 inherited r1 failed", "own r1"),
        ("r* told", "r9 inherited", "stored"),
    ]);
}

#[test]
fn a_directory_of_saves_loses_only_its_last_step() {
    check(&[
        ("out", "out/c10/a out/c20/a out/c30/a failed restarts", "own out -out/c30/a"),
        ("out", "out/c10/a stored out/c20/a out/c30/a failed", "own out -out/c30/a"),
        ("out", "out/c10/a out/c20/a! out/c30/a!", "own out -out/c30/a"),
        ("out", "out/rank1/a out/rank2/a!", "nowhere"),
    ]);
}
