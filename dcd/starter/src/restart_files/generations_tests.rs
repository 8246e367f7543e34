//! Programs that write restart files in virtual time.

use super::*;

/// Plays writes of the form `MS:NAME[=BYTES]` for 30 s, with a listing every 50 ms. A name is the text of a wildcard,
/// then `@RANK` for `%t`. Returns each generation as its files with the times of their writes, and its names after `>`.
fn stored(ranks: u32, names_checkpoint: bool, writes: &str) -> Vec<String> {
    let rules = GenerationRules { is_per_rank: vec![writes.contains('@')], ranks, names_checkpoint };
    let (mut tracker, mut files, mut stored) =
        (GenerationTracker::new(rules, Vec::new()), BTreeMap::new(), Vec::new());
    for ms in (0..30_000).step_by(50) {
        for write in writes.split(' ').filter_map(|it| it.strip_prefix(&format!("{ms}:"))) {
            let (name, len) = write.split_once('=').unwrap_or((write, "100"));
            let (text, rank) =
                name.split_once('@').map_or((name, None), |(text, rank)| (text, rank.parse().ok()));
            let stamp = FileStamp { inode: 1, len: len.parse().unwrap(), modified_ns: ms.into() };
            let (path, matched, variable_text) = (name.to_owned(), name.to_owned(), text.to_owned());
            files.insert(name, MatchedFile { path, matched, pattern: 0, rank, variable_text, stamp });
        }
        let now = Duration::from_millis(ms);
        tracker.on_listing(now, files.values().cloned().collect());
        if let Some(generation) = tracker.complete_generations(now, false).into_iter().next() {
            let files: Vec<_> =
                generation.files.iter().map(|it| format!("{}:{}", it.stamp.modified_ns, it.path)).collect();
            let names =
                if names_checkpoint { format!(">{}", generation.names.join(",")) } else { String::new() };
            stored.push(files.join(" ") + &names);
            tracker.on_stored(now, generation);
        }
    }
    stored
}

#[test]
fn file_that_never_rests_is_stored() {
    let writes: Vec<String> = (0..20).map(|at| format!("{}:state", at * 50)).collect();
    assert_eq!(stored(1, false, &writes.join(" ")), ["400:state", "850:state", "950:state"]);
}

#[test]
fn numbered_and_alternating_files_are_generations_of_their_own() {
    assert_eq!(stored(4, true, "500:1 900:2 1300:3"), ["500:1>1", "900:2>2", "1300:3>3"]);
    assert_eq!(stored(1, false, "500:100 900:200"), ["500:100", "900:200"]);
    assert_eq!(stored(4, true, "500:a 900:b 1300:a"), ["500:a>a", "900:b>b", "1300:a>a"]);
    assert_eq!(stored(2, true, "500:0 1000:1 1500:0 2000:1"), ["500:0 1000:1>1", "1500:0 2000:1>1"]);
}

#[test]
fn a_generation_waits_for_the_slowest_rank() {
    let wanted = ["500:@0 2500:@1>@0,@1", "3000:@0 5000:@1>@0,@1"];
    assert_eq!(stored(2, true, "500:@0 2500:@1 3000:@0 5000:@1 5500:@0"), wanted);
    assert_eq!(stored(2, false, "500:0 2500:1 3000:0 5000:1 5500:0"), ["500:0 2500:1", "3000:0 5000:1"]);
    assert_eq!(stored(2, true, "900:7@1 1000:7@0 2000:8@0 3000:9@0"), ["1000:7@0 900:7@1>7@0,7@1"]);
    assert_eq!(stored(2, true, "900:10.1 1000:10.0"), ["1000:10.0 900:10.1>10.0,10.1"]);
}

#[test]
fn files_that_are_overwritten_one_by_one_are_never_mixed() {
    let writes = "500:model 2000:optimizer 3000:model 4500:optimizer 5500:model";
    assert_eq!(
        stored(1, false, writes),
        ["500:model", "500:model 2000:optimizer", "3000:model 4500:optimizer"]
    );
    // The second generation is overwritten before it has rested.
    let writes = "0:@0 50:@1 1000:@0=99 1050:@1=99 1100:@0=99 2000:@0=99 2300:@1=99";
    assert_eq!(stored(2, false, writes).last().unwrap(), "2000:@0 2300:@1");
}

#[test]
fn a_file_that_is_written_only_once_stops_no_generation() {
    let writes = "0:config 0:state 2000:state 3000:state 4000:state 5000:state";
    assert_eq!(stored(1, false, writes), ["0:config 0:state", "0:config 4000:state", "0:config 5000:state"]);
}

#[test]
fn a_file_that_is_empty_or_short_is_given_time_to_grow() {
    assert_eq!(
        stored(1, true, "0:a=0 1000:a 2000:a=40 5000:a 6000:a=40"),
        ["1000:a>a", "5000:a>a", "6000:a>a"]
    );
}
