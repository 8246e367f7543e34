//! Sources of subtasks: arrays as masks and weights, tiles, tables; and what the ranks see of them.

use dc_integration::{TestDir, events, linked_fixture, npy, only_event, process};
use std::collections::BTreeMap;

const NX: u32 = 24;
const NY: u32 = 17;

fn weight(x: u32, y: u32) -> u32 {
    if (x + 2 * y).is_multiple_of(5) { 0 } else { 1 + x * y * 977 }
}

/// An array of `NY` rows and `NX` columns; `value` returns the bytes of each element.
fn npy_array(descr: &str, fortran: bool, value: impl Fn(u32, u32) -> Vec<u8>) -> Vec<u8> {
    let order = if fortran { "True" } else { "False" };
    let text = format!("{{'descr': '{descr}', 'fortran_order': {order}, 'shape': ({NY}, {NX}), }}\n");
    let mut bytes = b"\x93NUMPY\x01\x00".to_vec();
    bytes.extend((text.len() as u16).to_le_bytes());
    bytes.extend(text.bytes());
    let (outer, inner) = if fortran { (NX, NY) } else { (NY, NX) };
    for (a, b) in (0..outer).flat_map(|a| (0..inner).map(move |b| (a, b))) {
        bytes.extend(if fortran { value(a, b) } else { value(b, a) });
    }
    bytes
}

/// Returns the cost and the block of each subtask, as its rank sees them.
fn blocks_seen_by_ranks(test_dir: &TestDir, options: &str) -> BTreeMap<u32, (u64, [u32; 4])> {
    let script = "echo $DC_SUBTASK $DC_CELLS $DC_BLOCK $DC_DOMAIN_KIND";
    let done = test_dir.dcrun(&format!("-q {options}")).shell_kernel(script).run().assert_status(0);
    let line = |line: &str| {
        let numbers: Vec<u64> = line.split(' ').take(6).map(|n| n.parse().unwrap()).collect();
        let side = |at: usize| numbers[at] as u32;
        (side(0), (numbers[1], [side(2), side(3), side(4), side(5)]))
    };
    done.stdout_text().lines().map(line).collect()
}

/// Checks that each block's cost is the sum of its weights, and that each effective cell is in one block.
fn check_costs(blocks: &BTreeMap<u32, (u64, [u32; 4])>, cost: impl Fn(u32, u32) -> u64) {
    let mut covered = 0;
    for (subtask, (cells, [x0, y0, x1, y1])) in blocks {
        let sum: u64 =
            (*y0..*y1).flat_map(|y| (*x0..*x1).map(move |x| (x, y))).map(|(x, y)| cost(x, y)).sum();
        assert_eq!(*cells, sum, "subtask {subtask}");
        covered += sum;
    }
    let all: u64 = (0..NY).flat_map(|y| (0..NX).map(move |x| (x, y))).map(|(x, y)| cost(x, y)).sum();
    assert_eq!(covered, all);
}

#[test]
fn weights_of_an_array_reach_the_ranks() {
    let test_dir = TestDir::new();
    test_dir.write("w.npy", npy_array("<i4", false, |x, y| weight(x, y).to_le_bytes().to_vec()));
    test_dir.write("b.npy", npy_array(">u8", true, |x, y| u64::from(weight(x, y)).to_be_bytes().to_vec()));
    for file in ["w.npy", "b.npy", "weights:w.npy"] {
        let blocks = blocks_seen_by_ranks(&test_dir, &format!("-n 6 --domain {file}"));
        assert_eq!(blocks.len(), 6, "{file}");
        check_costs(&blocks, |x, y| weight(x, y).into());
        let most = blocks.values().map(|(cells, _)| *cells).max().unwrap();
        let total: u64 = blocks.values().map(|(cells, _)| *cells).sum();
        assert!(most * 6 < total * 3 / 2, "cut by weight, not by area: {blocks:?}");
    }
    let blocks = blocks_seen_by_ranks(&test_dir, "-n 6 --domain mask:w.npy");
    check_costs(&blocks, |x, y| u64::from(weight(x, y) > 0));
}

#[test]
fn boolean_array_is_a_mask_for_the_kernel_too() {
    let test_dir = TestDir::new();
    test_dir.write("m.npy", npy_array("|b1", false, |x, y| vec![u8::from(weight(x, y) > 0)]));
    // Negative values are invalid as weights, but valid as a mask: the kernel must read them as a mask too.
    test_dir
        .write("i.npy", npy_array("<i2", true, |x, y| (-i16::from(weight(x, y) > 0)).to_le_bytes().to_vec()));
    for file in ["m.npy", "mask:i.npy"] {
        let ask = test_dir.dcrun(&format!("-q -n 5 --domain {file} --merge grid:out.npy"));
        ask.arg(linked_fixture("index")).run().assert_status(0);
        let grid = npy::read(&test_dir.path("out.npy"));
        assert_eq!(grid.shape, (NY as usize, NX as usize));
        for (index, value) in (0..NX * NY).zip(&grid.values) {
            let (x, y) = (index % NX, index / NX);
            let right = if weight(x, y) > 0 { *value == f64::from(index) } else { value.is_nan() };
            assert!(right, "{file}: cell {x}, {y} is {value}");
        }
    }
}

#[test]
fn invalid_domain_array_names_the_bad_cell() {
    let test_dir = TestDir::new();
    let value = |x: u32, y: u32| if (x, y) == (3, 2) { -1i64 } else { 1 };
    test_dir.write("bad.npy", npy_array("<i8", false, |x, y| value(x, y).to_le_bytes().to_vec()));
    let done = test_dir.dcrun("-n 2 --domain bad.npy true").run().assert_status(125);
    done.assert_stderr_line(&["dcrun: ", "bad.npy: cell 3, 2 is -1; a weight is a whole number"]);
    let mut cut = npy_array("<i8", false, |_, _| vec![1; 8]);
    cut.pop();
    test_dir.write("cut.npy", cut);
    test_dir
        .dcrun("-n 2 --domain cut.npy true")
        .run()
        .assert_status(125)
        .assert_stderr_line(&["cut.npy: truncated"]);
    test_dir.assert_no_leftovers();
}

#[test]
fn tiles_are_uniform_from_the_upper_left() {
    let test_dir = TestDir::new();
    test_dir.write("w.npy", npy_array("<u4", false, |x, y| weight(x, y).to_le_bytes().to_vec()));
    let blocks = blocks_seen_by_ranks(&test_dir, "-n 3 --domain w.npy --split 10x6");
    check_costs(&blocks, |x, y| weight(x, y).into());
    let found: Vec<_> = blocks.values().map(|(_, block)| *block).collect();
    let wanted: Vec<[u32; 4]> = [0, 6, 12]
        .into_iter()
        .flat_map(|y| [0, 10, 20].map(|x| [x, y, (x + 10).min(NX), (y + 6).min(NY)]))
        .collect();
    assert_eq!(found, wanted);
    let done = test_dir.dcrun("--plan --json --domain mask:w.npy --split 1x1").run().assert_status(0);
    let plan = events::parse_events(&done.stdout_text());
    assert_eq!(only_event(&plan, "plan")["balance"], 1.0);
    let sea = (0..NX * NY).filter(|i| weight(i % NX, i / NX) > 0).count();
    let tiles = plan.iter().filter(|event| event["event"] == "subtask").count();
    assert_eq!(tiles, sea, "tiles without an effective cell vanish");
    test_dir
        .dcrun("--plan --domain w.npy --split 3x0")
        .run()
        .assert_status(125)
        .assert_stderr_line(&["--split 3x0"]);
    test_dir.write("big.pbm", [&b"P4 8192 4096\n"[..], &vec![1; 1024 * 4096]].concat());
    let done = test_dir.dcrun("--plan --domain big.pbm --split 1x1").run().assert_status(125);
    done.assert_stderr_line(&["makes 33554432 tiles; 16777216 is the most"]);
}

/// The same list as text, CSV and JSON lines, from a file and from a pipe: the ranks see the same.
#[test]
fn subtask_list_formats_are_equivalent() {
    let test_dir = TestDir::new();
    let plain = "n 40 1 --lat '60 90'\nz 0\ns 9 1 x\n";
    let csv = "cells,name,cores,args\n40,n,1,--lat '60 90'\n0,z,,\n9,s,,x\n";
    let lines = "{\"name\":\"n\",\"cells\":40,\"args\":[\"--lat\",\"60 90\"]}\n{\"name\":\"z\",\"cells\":0}\n\
                 {\"name\":\"s\",\"cells\":9,\"cores\":1,\"args\":[\"x\"]}\n";
    let script = r#"echo "$DC_SUBTASK $DC_CELLS $# $*"; cat"#;
    let wanted = ["0 40 2 --lat 60 90", "2 9 1 x"];
    for (name, text) in [("list", plain), ("l.csv", csv), ("l.jsonl", lines), ("csv", csv), ("lines", lines)]
    {
        test_dir.write(name, text);
        let done =
            test_dir.dcrun(&format!("-q -n 1 --subtasks {name}")).shell_kernel(script).run().assert_status(0);
        assert_eq!(done.sorted_lines(), wanted, "{name}");
        // Standard input is the list, and none of it goes to the ranks.
        let done = test_dir
            .dcrun("-q -n 1 --subtasks -")
            .shell_kernel(script)
            .run_with_stdin(text.as_bytes())
            .assert_status(0);
        assert_eq!(done.sorted_lines(), wanted, "{name} from a pipe");
    }
    test_dir.write("bad.csv", "name,cells\na,1\nb,x\n");
    test_dir
        .dcrun("--subtasks bad.csv true")
        .run()
        .assert_status(125)
        .assert_stderr_line(&["bad.csv: line 3: b: \"x\" is wrong"]);
    test_dir.write("bad.jsonl", "{\"name\":\"a\",\"cells\":1}\n{\"name\":\"b\"}\n");
    let done = test_dir.dcrun("--subtasks bad.jsonl true").run().assert_status(125);
    done.assert_stderr_line(&["bad.jsonl: line 2: b: \"\" is wrong for cells"]);
    test_dir.dcrun("-i 0 --subtasks - true").run().assert_status(125).assert_stderr_line(&["-i cannot give"]);
    test_dir.assert_no_leftovers();
}

/// A hundred short words for each subtask: dcrun's memory is a small multiple of the list's size.
#[test]
fn long_subtask_list_uses_bounded_memory() {
    let test_dir = TestDir::new();
    let words = " --option".repeat(100);
    let list: String = (0..20_000).map(|i| format!("s{i} 1{words}\n")).collect();
    test_dir.write("list", &list);
    let script = r#"echo start >>"$NOTES"; exec sleep 1000"#;
    let run = test_dir.dcrun("-n 1 --spool job --subtasks list").shell_kernel(script).start();
    let _ = test_dir.wait_for_logged("start", 1);
    let peak = process::peak_data_kib(run.pid()).unwrap();
    run.kill();
    assert!(peak < 8 * 1024 + 4 * list.len() as u64 / 1024, "{peak} KiB for a list of {} bytes", list.len());
}

/// A resume reads the array in the same way as the start, and detects changes.
#[test]
fn resume_reads_domain_array_like_the_first_run() {
    let test_dir = TestDir::new();
    let array =
        |sea: i16| npy_array("<i2", false, |x, y| (sea * i16::from(weight(x, y) > 0)).to_le_bytes().to_vec());
    test_dir.write("i.npy", array(-1));
    let script = r#"test -e ok || exit 3; set -- $DC_BLOCK
        head -c $((($3 - $1) * ($4 - $2))) /dev/zero | dcspool result --dtype u1 --layout block"#;
    let line = "-n 3 --domain mask:i.npy --merge grid:out.npy --fill 255 --spool job";
    test_dir.dcrun(line).shell_kernel(script).run().assert_status(3);
    test_dir.write("ok", "");
    test_dir.write("i.npy", array(-2));
    test_dir
        .dcrun("--resume job")
        .run()
        .assert_status(125)
        .assert_stderr_line(&["i.npy has changed since the job was started"]);
    test_dir.write("i.npy", array(-1));
    test_dir.dcrun("--resume job").run().assert_status(0);
    let found = std::fs::read(test_dir.path("out.npy")).unwrap();
    let cells = (0..NX * NY).map(|i| if weight(i % NX, i / NX) > 0 { 0 } else { 255 });
    assert!(found.ends_with(&cells.collect::<Vec<u8>>()));
}

#[test]
fn numbers_of_a_json_table_keep_all_their_digits() {
    let test_dir = TestDir::new();
    let seed = u128::MAX;
    test_dir.write("table.json", format!(r#"[{{"seed": {seed} , "eta": 1e-3, "args": [ -{seed}0 ]}}]"#));
    let ended = test_dir.dcrun("--subtasks table.json echo {seed} {eta}").run().assert_status(0);
    assert_eq!(ended.stdout_text(), format!("{seed} 1e-3 -{seed}0\n"));
}

#[test]
fn a_narrow_grid_of_text_is_not_taken_for_a_graph() {
    let test_dir = TestDir::new();
    for text in ["2 1\n3 4\n", "2 1 1\n3 0 4\n", "2 1 1 0\n3 0 0 4\n"] {
        test_dir.write("depth.txt", text);
        let dcrun = test_dir.dcrun("-n 1 --domain depth.txt:>1").shell_kernel("echo $DC_CELLS");
        assert_eq!(dcrun.run().assert_status(0).stdout_text(), "3\n", "{text}");
    }
}
