//! `dcrun --map`, `--combine` and `--reduce`. `back_ends.rs` has a word count on each back end.

use dc_integration::{OneHostCluster, TestCommand, TestDir, until};
use std::collections::BTreeMap;
use std::fs;

const WORDS: &str = r"tr ' ' '\n'";

/// Returns lines of unequal lengths; the last one has no newline.
fn text() -> String {
    let line = |n: usize| (0..=n % 7).map(|k| format!("w{}", (n * n + k) % 53)).collect::<Vec<_>>().join(" ");
    (0..600).map(line).collect::<Vec<_>>().join("\n")
}

fn counts(copies: usize) -> String {
    let (text, mut counts) = (text(), BTreeMap::new());
    text.split_whitespace().for_each(|word| *counts.entry(word).or_insert(0) += copies);
    counts.iter().map(|(word, count)| format!("{word}\t{count}\n")).collect()
}

fn with_text() -> TestDir {
    let test_dir = TestDir::new();
    test_dir.write("in", text());
    test_dir
}

/// `commands` are options with a value of several words.
fn map(test_dir: &TestDir, commands: &[&str], rest: &str) -> TestCommand {
    commands.iter().fold(test_dir.dcrun("--piece 2K"), TestCommand::arg).args(rest)
}

#[test]
fn words_are_counted_by_built_ins_and_by_programs() {
    let test_dir = with_text();
    test_dir.write("empty", "");
    test_dir.command("gzip").args("-k in").run().assert_status(0);
    let ended = map(&test_dir, &["--map", WORDS], "--reduce count in empty in.gz").run().assert_status(0);
    assert_eq!(ended.stdout_text(), counts(2));

    // This reducer is correct only if equal keys are adjacent.
    let add = r#"awk -F '\t' 'NR > 1 && $1 != k { print k "\t" n; n = 0 } { k = $1; n += $2 } END { printf "%s\t%d", k, n }'"#;
    let pairs = format!(r"{WORDS} | sed 's/$/\t1/'");
    let noted = format!(r#"echo combined >>"$NOTES"; {add}"#);
    let ended =
        map(&test_dir, &["--map", &pairs, "--combine", &noted, "--reduce", add], "in").run().assert_status(0);
    assert_eq!(ended.stdout_text() + "\n", counts(1));
    assert_eq!(test_dir.logged("combined").len(), text().len().div_ceil(2048));

    assert_eq!(map(&test_dir, &[], "--map cat in").run().assert_status(0).stdout_text(), text());
    // Keys are bytes, values keep the order of the input, and a command need not read everything.
    test_dir.write("a", "k\t2\nk 1\t0\nk\t1\n1\t0.1\n1.0\t-2\n1\t0.2\n");
    let named = r#"sed "s/$/ $DC_MAP_FILE/""#;
    let ended = map(&test_dir, &["--map", named, "--reduce", "cat | head -n 5"], "a").run().assert_status(0);
    assert_eq!(ended.stdout_text(), "1\t0.1 a\n1\t0.2 a\n1.0\t-2 a\nk\t2 a\nk\t1 a\n");
    assert_eq!(
        map(&test_dir, &[], "--map cat --reduce sum a").run().stdout_text(),
        "1\t0.3\n1.0\t-2\nk\t3\nk 1\t0\n"
    );
    test_dir.assert_no_leftovers();
}

/// Runs a script in which `same A B` compares the output of two commands.
fn compare(test_dir: &TestDir, script: &str) {
    let prelude = r#"set -e -o pipefail; export LC_ALL=C DC_MAP_CACHE=$PWD/cache
        same() { eval "$1" >one; eval "$2" >other; cmp one other || { echo "differs: $1" >&2; exit 1; }; }
        map() { dcrun -q --piece 2K --map "$@"; }"#;
    test_dir.command("bash").arg("-c").arg(format!("{prelude}\n{script}")).run().assert_status(0);
    test_dir.assert_no_leftovers();
}

#[test]
fn bytes_and_records_stay_whole() {
    compare(
        &with_text(),
        r#"same 'map gzip in | gzip -d' 'cat in'
        same 'cat in | map cat - <(gzip <in) in' 'cat in <(gzip <in) in'
        { echo '"a
b",c'; seq 900 | sed 's/.*/&,"x\n""&""\n"/'; } >t.csv
        rows='python3 -c "import csv, sys; [print(repr(row)) for row in csv.DictReader(sys.stdin)]"'
        same 'map "$rows" --records csv --header 1 t.csv' "$rows <t.csv"
        seq 600 | sed 's/.*/@&\nAC\n+\n@&/' >t.fastq
        same 'map "paste - - - -" --records fastq t.fastq' 'paste - - - - <t.fastq'
        same 'dcrun -q --map "wc -l" --reader "tac \"\$1\" | head -n 5" in in' 'echo 5; echo 5'
        same 'map "echo \$mapreduce_map_input_file \$map_input_start \$mapreduce_task_ismap" in | sed -n 1p' 'echo in 0 true'"#,
    );
}

#[test]
fn records_that_are_not_named_stay_whole() {
    compare(
        &with_text(),
        r#"seq 600 | sed 's/.*/@&\nAC\n+\n@&/' >reads; gzip -k reads
        for input in reads reads.gz -; do same "map 'paste - - - -' $input <reads" 'paste - - - - <reads'; done
        test "$(map 'echo piece' reads | wc -l)" -gt 1
        { echo id,note; seq 900 | sed 's/.*/&,"x\n&"/'; } >t.csv; gzip -k t.csv
        for input in t.csv t.csv.gz -; do same "map 'tail -n +2' $input <t.csv" 'tail -n +2 t.csv'; done
        same 'map "tail -n +2 | paste - -" --header 1 t.csv' 'tail -n +2 t.csv | paste - -'
        test "$(map 'echo piece' --header 1 t.csv | wc -l)" -gt 1
        cp reads.gz reads.bgz; ! map cat reads.bgz 2>said || exit; grep -q 'ends with .gz' said"#,
    );
}

#[test]
fn reducers_give_what_one_reducer_gives() {
    compare(
        &with_text(),
        r#"tab=$(printf '\t')
        for seed in 1 2; do
            awk -v seed=$seed 'BEGIN { srand(seed); split("a,b,\001,\t,\t", parts, ",")
                for (i = 0; i < 4000; i++) { for (n = rand() * 6; n > 1; n--) printf "%s", parts[int(rand() * 5) + 1]; print "" } }' >t
            for reducers in '' "--reducers $((seed * 4 - 1))"; do
                same "map cat $reducers --reduce cat t" 'sort -s -t "$tab" -k 1,1 t'
                same "map cat $reducers --sort line --reduce cat t" 'sort t'
            done
        done
        same 'map "tr \" \" \"\n\"" --reduce count --reducers 3 in' 'map "tr \" \" \"\n\"" --reduce count in'
        same 'map "cut -c 1" --reduce count --reducers 2 --partitioner "sed -E \"s/^w\$/1\t&/\"" in' 'printf "w\t600\n"'
        seq 3000 >numbers
        same 'map cat --reducers 3 --partitioner "awk \"{ print \\\$1 % \$mapreduce_job_reduces FS \\\$0 }\" FS=\"\t\"" \
            --reduce "awk -v own=\$mapreduce_task_partition \"\\\$1 % 3 == own\" | wc -l" numbers' 'echo 1000; echo 1000; echo 1000'
        ! map 'test $DC_SUBTASK != 1 && cat' --keep-going --continue job --reducers 2 --reduce cat numbers >out 2>&1 || exit
        rm -r job"#,
    );
}

#[test]
fn compressed_files_give_the_pieces_of_plain_ones() {
    let test_dir = with_text();
    let bgzip = r"import struct, sys, zlib
for text in [*iter(lambda: sys.stdin.buffer.read(700), b''), b'']:
    body = zlib.compress(text)[2:-4] + struct.pack('<II', zlib.crc32(text), len(text))
    sys.stdout.buffer.write(b'\x1f\x8b\x08\x04\0\0\0\0\0\xff\x06\0BC\x02\0' + struct.pack('<H', len(body) + 17) + body)";
    test_dir.write("bgzip.py", bgzip);
    compare(
        &test_dir,
        r#"seq 300 | sed 's/.*/@&\nAC\n+\n@&/' >fastq; { echo '##a'; echo '#b'; seq 1200; printf '#c'; } >vcf
        for format in fastq vcf; do
            gzip -k $format; python3 bgzip.py <$format >blocks.gz
            same "map 'cksum; echo \$map_input_start' --records $format $format.gz blocks.gz" \
                "map 'cksum; echo \$map_input_start' --records $format $format $format"
        done
        same "map 'grep -c ^#' --header '^#' vcf.gz | xargs" 'echo 2 2 3'
        same "map 'read line; cat /dev/stdin' --header 1 vcf.gz" "map 'read line; cat /dev/stdin' --header 1 vcf"
        same 'dcrun -q --map cksum vcf.gz blocks.gz' 'cksum <vcf; cksum <vcf'
        printf x | dd of=blocks.gz bs=1 seek=99 conv=notrunc status=none; head -c 999 vcf.gz >cut.gz
        for input in blocks.gz cut.gz; do ! map cat --spool job $input 2>said || exit; rm -rf job; done"#,
    );
}

#[test]
fn mappers_behind_one_decompressor_run_side_by_side() {
    let test_dir = with_text();
    let cluster = OneHostCluster::start();
    test_dir.command("gzip").arg("in").run().assert_status(0);
    let mapper = "[ $map_input_start = 0 ] || touch later; until [ -e later ]; do sleep 0.02; done; cat";
    let job = map(&test_dir, &["--map", mapper], "in.gz").env("DC_CONFIG", cluster.path("dc.toml"));
    assert_eq!(job.run().assert_status(0).stdout_text(), text());
}

#[test]
fn a_compressed_file_of_one_piece_takes_one_core() {
    let test_dir = with_text();
    let cluster = OneHostCluster::start();
    test_dir.command("gzip").arg("in").run().assert_status(0);
    for (options, cores) in [("--records lines", "1\n"), ("--piece 2K", "2\n")] {
        let job = test_dir.dcrun(options).args("--map cat in.gz").env("DC_CONFIG", cluster.path("dc.toml"));
        assert_eq!(job.run().assert_status(0).stdout_text(), text());
        let (_, listed, _) = cluster.run_captured("dcacct", &["-nPo", "cores"]);
        assert!(listed.ends_with(cores), "{options}: {listed}");
    }
}

#[test]
fn mappers_behind_one_decompressor_keep_their_files_counters_and_results_apart() {
    compare(
        &with_text(),
        r#"seq 2000 | gzip >a.gz
        map 'tee own-$DC_SUBTASK >$mapreduce_task_id' a.gz a.gz
        same 'cat own-* task_* | wc -l' 'echo 8000'
        dcrun --piece 2K --map 'printf reporter:counter:g,n,$(wc -l) >&2' a.gz 2>said; grep 'g,n = 2000$' said
        map 'echo n=$(wc -l)' --merge table:t.csv a.gz; grep ,2000 t.csv"#,
    );
}

#[test]
fn counters_count_each_piece_once() {
    let test_dir = with_text();
    let mapper = "echo before >&2; sed 's/.*/reporter:counter:Text,lines,1/' >&2; echo reporter:status:x >&2; echo after >&2
        [ $DC_ATTEMPT != 1 ] || kill -9 $$";
    let ended = map(&test_dir, &["--map", mapper], "--reduce cat in").run().assert_status(0);
    let said = ended.assert_stderr(&["before", "after", "dcrun: counter Text,lines = 600\n"]).stderr_text();
    assert!(!said.contains("reporter:") && !said.contains("counter of"), "{said}");
}

#[test]
fn a_store_holds_the_output_that_the_next_job_reads() {
    if dc_test_support::skip::lacks_programs(&["rclone"]) {
        return;
    }
    let test_dir = with_text();
    for script in [
        r#"seq 900 >numbers; same "map cksum --header 1 $store/numbers" 'map cksum --header 1 numbers'"#,
        r#"map cat --reducers 2 --reduce cat -o $store/sorted numbers; same "map cat $store/sorted" 'sort numbers'"#,
        "! map cat -o $store/sorted numbers 2>said || exit; grep 'not empty' said",
        "rm sorted/part-0000001-*; ! map cat $store/sorted/ 2>said || exit; grep 'lacks part-0000001' said",
        "echo >a; ! map 'echo >>a' --spool job $store/a 2>said || exit; grep 'has changed' said; rm -r job",
    ] {
        compare(&test_dir, &format!("export RCLONE_CONFIG=/dev/null; store=rclone:$PWD; {script}"));
    }
}

#[test]
fn a_url_is_fetched_once_until_it_changes() {
    let test_dir = with_text();
    let server = "import http.server as h; s = h.HTTPServer(('127.0.0.1', 0), h.SimpleHTTPRequestHandler); print(s.server_port, flush=True); s.serve_forever()";
    let script = format!(
        r#"exec 3< <(exec python3 -c "{server}" 2>requests); trap "kill $!" EXIT; read -r port <&3
        export no_proxy=127.0.0.1; url=http://127.0.0.1:$port; gzip -k in; touch -d yesterday in
        same 'map cat $url/in $url/in.gz?query $url/in' 'cat in in in'
        test "$(grep -c 'GET /in HTTP' requests)" = 1
        echo changed >in; touch -d 2001-01-01 in
        same 'map cat $url/in file://$PWD/in file://$PWD/in' 'cat in in in'
        ! map cat --spool job $url/none 2>said || exit; grep 'fetching .*none ended with status 22' said; rm -r job"#
    );
    compare(&test_dir, &script);
}

#[test]
fn a_failed_stage_is_never_a_success() {
    let test_dir = with_text();
    test_dir.write("cut.gz", b"\x1f\x8b\x08");
    let cases: [(&[&str], &str, i32, &str); 11] = [
        (&["--map", "sh -c 'exit 3' | cat"], "in", 3, "the mapper ended with status 3 on in, bytes "),
        (&["--map", "kill -PIPE $$"], "--restarts 0 in", 141, "141"),
        (&["--map", "cat", "--combine", "exit 4"], "in", 4, "the combiner ended with status 4"),
        (&["--map", "cat", "--reduce", "exit 5"], "in", 5, "the reducer ended with status 5"),
        (&["--map", "cat"], "--reduce sum in", 1, "sum needs lines of a key, a tab and a number"),
        (&["--map", "cat &&"], "in", 2, "syntax error"),
        (&["--map", "cat"], "cut.gz", 1, "reading ended with status 1 on cut.gz"),
        (&["--map", "echo >>in"], "in", 1, "in has changed since the job began"),
        (
            &["--map", "cat", "--partitioner", "cat"],
            "--reducers 2 --reduce cat in",
            1,
            "a number from 0 to 1",
        ),
        (&["--map", "cat"], "in --reduce count", 125, "options stand before the files"),
        (&["--map", "cat"], "--combine cat --reduce count in", 125, "combines by itself"),
    ];
    for (commands, rest, status, said) in cases {
        assert_eq!(
            map(&test_dir, commands, rest).run().assert_status(status).assert_stderr(&[said]).stdout_text(),
            ""
        );
    }
}

#[test]
fn a_piece_counts_once_after_a_kill_and_after_a_resume() {
    let test_dir = with_text();
    let killed = format!("{WORDS}; [ $DC_ATTEMPT != 1 ] || sh -c 'kill -9 $$' | cat");
    assert_eq!(
        map(&test_dir, &["--map", &killed], "--reduce count in").run().assert_status(0).stdout_text(),
        counts(1)
    );

    let fails = format!(r#"{WORDS}; echo mapped >>"$NOTES"; [ $DC_SUBTASK != 2 ] || [ -e fixed ]"#);
    let again = |rest| map(&test_dir, &["--map", &fails], rest).run();
    assert_eq!(again("--keep-going --continue job --reduce count in").assert_status(1).stdout_text(), "");
    let mapped = test_dir.logged("mapped").len();
    test_dir.write("fixed", "");
    assert_eq!(again("-n 1 --continue job --reduce count in").assert_status(0).stdout_text(), counts(1));
    assert_eq!(test_dir.logged("mapped").len(), mapped + 1);

    // Fixing a faulty reducer does not repeat the map stage.
    again("--spool job --combine count --reduce false in").assert_status(1);
    let mapped = test_dir.logged("mapped").len();
    assert_eq!(test_dir.dcrun("--resume job --reduce sum").run().assert_status(0).stdout_text(), counts(1));
    assert_eq!(test_dir.logged("mapped").len(), mapped);
}

#[test]
fn pieces_of_a_lost_node_are_mapped_again() {
    let (test_dir, mut cluster) = (with_text(), OneHostCluster::without_nodes());
    cluster.kill_dcsched();
    // A copy of the finished piece's result would spare its mapping.
    cluster.configure("lease = \"3s\"\non_lease_end = \"kill\"\n[checkpoints]\nkeep = \"local\"");
    cluster.start_dcsched();
    ["n1", "n2"].into_iter().for_each(|name| cluster.spawn("dcd", &["--name", name]));
    until("two nodes", || (cluster.json_rows("dcinfo", &["-t", "up"], "nodes").len() == 2).then_some(()));
    // Each node has one result and one running mapper when the first node dies.
    let mapper = format!(
        r#"{WORDS}; echo mapped >>"$NOTES"; mkdir first.$DC_NODEID 2>/dev/null || until [ -e go ]; do sleep 0.05; done"#
    );
    let job = map(&test_dir, &["--map", &mapper], "-n 2 --ntasks-per-node 1 --reduce count in in");
    let job = job.env("DC_CONFIG", cluster.path("dc.toml")).start();
    let _ = test_dir.wait_for_logged("mapped", 4);
    cluster.kill("dcd");
    fs::write(test_dir.path("go"), "").unwrap();
    assert_eq!(job.finish().assert_status(0).stdout_text(), counts(2));
    assert!(test_dir.logged("mapped").len() >= 2 * text().len().div_ceil(2048) + 2);
    test_dir.assert_no_processes();
}

/// Runs a script that has the functions of stages.sh, and finds its own programs first.
fn with_stages(script: &str) {
    let stages = dc_integration::workspace_root().join("dcrun/run/src/map/stages.sh");
    let script = format!(r#"PATH=$PWD:/usr/bin:/bin HOME=$PWD; . "$0"; {script}"#);
    let test_dir = TestDir::new();
    test_dir.command("env").args("-i /bin/bash -c").arg(script).arg(stages).run().assert_status(0);
}

#[test]
fn second_output_of_a_mapper_is_dropped_whatever_mv_returns() {
    with_stages(
        r#"ln -s /bin/false mv; echo first >out; echo second >out.2; reducers=1 DC_SPOOL=.
        commit_output ./out.2 && [ "$(cat out*)" = first ]"#,
    );
}

#[test]
fn public_objects_are_read_without_keys() {
    with_stages(
        r#"printf '%s\n' '#!/bin/bash' '[[ ${!#} != :s3:private ]] && echo "${!#}"' >rclone; chmod +x rclone
        [ "$(run_rclone s3://open cat)" = :s3:open ] &&
        [ "$(run_rclone gs://open cat)" = :gcs,anonymous:open ] &&
        [ "$(run_rclone s3://private cat)" = :s3,env_auth:private ] &&
        [ "$(run_rclone s3://open moveto file)" = :s3,env_auth:open ] &&
        [ "$(export AWS_ACCESS_KEY_ID=a; run_rclone s3://open cat)" = :s3,env_auth:open ]"#,
    );
}

#[test]
fn a_resume_is_refused_if_finished_pieces_no_longer_hold() {
    let dir = TestDir::new();
    let run = |script: &str| dir.command("sh").arg("-c").arg(script).run();
    let job = "dcrun --keep-going --continue job --map 'grep old' -o rclone:$PWD/out a b";
    run(&format!("echo old >a; echo other >b; {job}")).assert_status(1);
    run("rm out/*; dcrun --resume job").assert_status(125).assert_stderr(&["lacks part-0000000"]);
    run("echo corrected >a; dcrun --resume job").assert_status(125).assert_stderr(&["/a has changed"]);
}

#[test]
fn a_cache_that_others_can_write_gets_a_private_directory() {
    with_stages(
        r#"DC_MAP_CACHE=$PWD/cache; mkdir -m 1777 cache; echo >a; [[ $(fetch rclone:$PWD/a) = $PWD/cache/dc-map-cache-$UID/* ]]"#,
    );
}

#[test]
fn a_cached_object_with_the_same_size_and_date_is_fetched_again() {
    with_stages(
        r#"export DC_MAP_CACHE=$PWD/cache
        for text in 1 2; do echo $text >a; touch -d 2020-01-01 a; grep $text "$(fetch rclone:$PWD/a)" || exit; done"#,
    );
}
