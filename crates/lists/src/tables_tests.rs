//! Tables of subtasks: every column, every error with its line, and the detection of the format by name and
//! content.

use crate::{SubtaskList, SubtaskListFormat, SubtaskListOptions, parse_list};
use dc_model::Subtask;
use proptest::prelude::*;

fn list(format: SubtaskListFormat, text: &str) -> Result<SubtaskList, String> {
    parse_list(
        format,
        text.as_bytes(),
        &SubtaskListOptions { default_cores: 2, ..SubtaskListOptions::default() },
    )
    .map_err(|e| e.to_string())
}

fn csv(text: &str) -> Result<Vec<Subtask>, String> {
    list(SubtaskListFormat::Csv, text).map(|list| list.subtasks)
}

fn json(text: &str) -> Result<Vec<Subtask>, String> {
    list(SubtaskListFormat::JsonLines, text).map(|list| list.subtasks)
}

fn subtask(name: &str, cells: u64, cores: u32, mem_bytes: u64, args: &[&str]) -> Subtask {
    let args = args.iter().map(|arg| arg.as_bytes().to_vec()).collect();
    Subtask { name: Some(name.into()), mem_bytes, args, ..Subtask::unnamed(cells, cores) }
}

#[test]
fn csv_json_and_plain_lists_are_equivalent() {
    let expected = vec![
        subtask("north", 40_310, 3, 4 << 30, &["\0DC_PARAM_MEM=4G", "--lat", "60 90", "#", ""]),
        subtask("isle", 0, 2, 0, &["\0DC_PARAM_MEM="]),
        subtask("south", 88_112, 2, 512 << 20, &["\0DC_PARAM_MEM=512", "a,b", "c\"d"]),
    ];
    let table = "\u{feff}# a remark, \"open\r\n args , cells,name,cores,mem\r\n--lat '60 90' # ''\
                 ,40310,north,3,4G\r\n\r\n,0,isle,,\n\"\"\"a,b\"\" 'c\"\"d'\", 88112 ,south,,512";
    assert_eq!(csv(table).unwrap(), expected);
    let lines = "\u{feff}\n{\"name\": \"north\", \"cells\": 40310, \"cores\": 3, \"mem\": \"4G\", \
                 \"args\": [\"--lat\", \"60 90\", \"#\", \"\"]}\r\n  {\"cells\":0,\"name\":\"isle\",\"mem\":null}\n\n\
                 {\"name\": \"south\", \"mem\": 512, \"cells\": 88112, \"args\": [\"a,b\", \"c\\\"d\"]}";
    assert_eq!(json(lines).unwrap(), expected);
    let plain = "north 40310 3 --lat '60 90' '#' ''\nisle 0\nsouth 88112 a,b 'c\"d'";
    let mut plain = list(SubtaskListFormat::Plain, plain).unwrap().subtasks;
    for (subtask, expected) in plain.iter_mut().zip(&expected) {
        subtask.mem_bytes = expected.mem_bytes;
        subtask.args = expected.args.iter().take(1).chain(subtask.args.iter()).collect();
    }
    assert_eq!(plain, expected);
    // A field over several lines, and a quote within a field.
    assert_eq!(
        csv("name,cells,args\na,1,\"x\ny\"\n-b\"c,1,").unwrap_err(),
        "line 4: \"-b\\\"c\" is not a name: 1 to 64 bytes of text on one line, the first neither '.' nor '-'"
    );
}

#[test]
fn a_skipped_index_column_is_noted() {
    let longer_rows = list(SubtaskListFormat::Csv, "x,y\n1,2,3\n").unwrap();
    let even_rows = list(SubtaskListFormat::Csv, "x,y\n2,3\n").unwrap();
    assert_eq!(longer_rows.subtasks, even_rows.subtasks);
    assert!(longer_rows.notes.concat().contains("skipped as an index"));
    assert!(!even_rows.notes.concat().contains("index"));
}

#[test]
fn an_index_with_a_single_column_keeps_its_header() {
    let plain = list(SubtaskListFormat::Csv, "opt\nadam\nsgd\n").unwrap();
    for text in [
        ",opt\nsmall,adam\nmid,sgd\n",
        "\"\",\"opt\"\n\"1\",\"adam\"\n\"2\",\"sgd\"\n",
        ",opt,\n0,adam,\n1,sgd,\n",
        ",Title\n,opt,\n0,adam,\n1,sgd,\n",
        "Title,\n,opt\n0,adam\n1,sgd\n",
    ] {
        assert_eq!(list(SubtaskListFormat::Csv, text).unwrap().subtasks, plain.subtasks, "{text}");
    }
}

#[test]
fn rows_that_are_taken_for_comments_are_counted() {
    let colours =
        list(SubtaskListFormat::Csv, "# a, b\ncolor,n\n#ff0000,1\n\"#00ff00\",2\n# a remark\n").unwrap();
    assert_eq!(colours.subtasks.len(), 1);
    assert!(colours.notes.concat().contains("begin with #: 1;"), "{:?}", colours.notes);
}

#[test]
fn table_errors_name_their_line() {
    let name = "is not a name: 1 to 64 bytes of text on one line, the first neither '.' nor '-'";
    for (text, expected) in [
        ("", "the list has no subtasks; a table is a header, such as lr,seed, and a line for each"),
        (
            "name,cells\n",
            "the list has no subtasks; a table is a header, such as lr,seed, and a line for each",
        ),
        ("\n# x\nnorth,40310", "line 3: \"40310\" is not a column name: put a header above, such as lr,seed"),
        ("name,x 1,x-1\na,1,2", "line 1: the columns x 1 and x-1 are both DC_PARAM_X_1: rename one"),
        ("name,,cells\na,7,1", "line 2: \"7\" is in a column without a name"),
        ("name,cells,name\na,1,b", "line 1: the column name is there twice"),
        (
            "name,cells\na,1\nb,1,2\n",
            "line 3: the number of fields is 3, in the header it is 2; a field with a comma must be quoted",
        ),
        ("name,cells\na,1\n\n\"b,1\nc,2\n", "line 4: a quoted field that begins in this line is not closed"),
        ("name,cells,args\na,1,'x", "line 2: a: a quote in its args is not closed"),
        ("name,cells\na,1\na,2", "line 3: a is the name of line 2 already; names are unique"),
        (
            "name,cells\na,",
            "line 2: a: \"\" is wrong for cells: a number from 0 to 18446744073709551615 is needed",
        ),
        (
            "name,cells\na,-1",
            "line 2: a: \"-1\" is wrong for cells: a number from 0 to 18446744073709551615 is needed",
        ),
        (
            "name,cells,cores\na,1,0",
            "line 2: a: \"0\" is wrong for cores: a whole number from 1 to 4294967295 is needed",
        ),
        (
            "name,cells,mem\na,1,4X",
            "line 2: a: \"4X\" is wrong for mem: a number of megabytes, or one with K, M, G or T is needed",
        ),
        (
            "name,cells,args\na,1,x\0y",
            "line 2: a: \"x\\x00y\" is wrong for args: text without a NUL byte is needed",
        ),
        (
            "name,cells\na,18446744073709551615\nb,1",
            "line 3: with b the cells of all subtasks are above 18446744073709551615",
        ),
    ] {
        assert_eq!(csv(text).unwrap_err(), expected, "{text:?}");
    }
    assert_eq!(csv("name,cells\n../x,1").unwrap_err(), format!("line 2: \"../x\" {name}"));
    for (text, expected) in [
        (" \n", "the list has no subtasks; a table is a header, such as lr,seed, and a line for each"),
        (
            "{\"name\":\"a\",\"cells\":1}\n{\"name\":\"b\",\"cells\":1,\"cpus\":2}",
            "line 2: \"cpus\" is not in the first object; all must have the same keys",
        ),
        (
            "{\"name\":\"a\",\"cells\":-1}",
            "line 1: a: \"-1\" is wrong for cells: a number from 0 to 18446744073709551615 is needed",
        ),
        ("{\"name\":\"a\",\"args\":[true]}", "line 1: column 1: args must be a list of texts and numbers"),
        ("{\"name\":\"a\",\"name\":\"b\",\"cells\":1}", "line 1: the column name is there twice"),
        ("\n{\"name\":\"a\",\"cells\":1", "line 2: column 1: an object that begins here is not closed"),
        ("{\"name\" 5}", "line 1: column 9: invalid JSON: expected `:`"),
        ("5", "line 1: column 1: an object is needed here, such as {\"name\": \"a\", \"cells\": 5}"),
        (
            "{\"name\":\"a\",\"cells\":1,\"mem\":1.5}",
            "line 1: a: \"1.5\" is wrong for mem: a number of megabytes, or one with K, M, G or T is needed",
        ),
        (
            "{\"name\":\"a\",\"cells\":1,\"cores\":0}",
            "line 1: a: \"0\" is wrong for cores: a whole number from 1 to 4294967295 is needed",
        ),
        (
            "{\"name\":\"a\",\"cells\":1,\"args\":[\"\\u0000\"]}",
            "line 1: a: \"\\x00\" is wrong for args: text without a NUL byte is needed",
        ),
    ] {
        assert_eq!(json(text).unwrap_err(), expected, "{text:?}");
    }
    assert_eq!(
        json("{\"name\":\"\\u001b[2J\",\"cells\":1}").unwrap_err(),
        format!("line 1: \"\\x1b[2J\" {name}")
    );
}

#[test]
fn table_dialects_parse_identically() {
    let expected = csv("name,cells\nnorth,40310\nsouth,88112\n").unwrap();
    for table in [
        "sep=;\r\nname;cells\r\nnorth;40310\r\nsouth;88112\r\n",
        "name;cells\nnorth;40310,0\nsouth;88112,00\n",
        "name\tcells\nnorth\t40310\nsouth\t88112\n",
        "name,cells,,\nnorth,40310,,\n,,,\nsouth,88112,,\n,,,\n",
        "Runs of March,,\n,,\nName,Cells,\nnorth,40310,\nsouth,88112,\n",
        "\"name\",\"cells\"\n\"north\",40310.0\n\"south\",8.8112e4\n",
        ",name,cells\n0,north,40310\n1,south,88112\n",
        "\"name\",\"cells\"\n\"1\",\"north\",40310\n\"2\",\"south\",88112\n",
        "#name,cells\nnorth,40310\n   \nsouth,88112\n",
        "cells,name\r40310,north\r88112,south\r",
    ] {
        assert_eq!(csv(table).as_ref(), Ok(&expected), "{table:?}");
    }
    for table in [
        "[{\"name\":\"north\",\"cells\":40310},{\"name\":\"south\",\"cells\":88112}]",
        "{\n  \"name\": \"north\",\n  \"cells\": \"40310\"\n}\n{\"cells\":88112.0,\"name\":\"south\",\"args\":\"\"}\n",
    ] {
        assert_eq!(json(table).as_ref(), Ok(&expected), "{table:?}");
    }
}

#[test]
fn unknown_columns_become_parameters() {
    let kernel =
        ["./sim", "--fast", "--eta={eta}", "{x}", "{Run no}"].map(|word| word.as_bytes().to_vec()).to_vec();
    let options =
        SubtaskListOptions { default_cores: 1, kernel, columns: vec![("cells".into(), "size".into())] };
    let table = "eta,Run no,size,args\n0.5,1,1.5,-v\n,2,0.0001,\n";
    let list = parse_list(SubtaskListFormat::Csv, table.as_bytes(), &options).unwrap();
    assert_eq!(list.shared_word_count, 2);
    let words =
        |at: usize| list.subtasks[at].args.to_vec().into_iter().map(|word| String::from_utf8(word).unwrap());
    let first: Vec<_> = words(0).collect();
    assert_eq!(first, ["\0DC_PARAM_ETA=0.5", "\0DC_PARAM_RUN_NO=1", "--eta=0.5", "{x}", "1", "-v"]);
    assert_eq!(
        words(1).collect::<Vec<_>>(),
        ["\0DC_PARAM_ETA=", "\0DC_PARAM_RUN_NO=2", "--eta=", "{x}", "2"]
    );
    assert_eq!(list.subtasks.iter().map(|subtask| subtask.cells).collect::<Vec<_>>(), [1500, 1]);
    assert!(list.subtasks.iter().all(|subtask| subtask.name.is_none()));
    assert_eq!(list.parameters, [&b"eta"[..], b"Run no"]);
    assert_eq!(list.notes[0], "columns taken as parameters: eta, Run no");
    assert!(list.notes[1].starts_with("{x} is no column"), "{:?}", list.notes);
    assert!(list.notes[2].contains("fractions"), "{:?}", list.notes);
    let options = SubtaskListOptions { columns: vec![("cells".into(), "n".into())], ..options };
    let error = parse_list(SubtaskListFormat::Csv, table.as_bytes(), &options).unwrap_err().to_string();
    assert_eq!(error, "line 1: --columns: the header has no column n");
}

#[test]
fn total_row_causes_warning() {
    let list = list(SubtaskListFormat::Csv, "name,cells\na,1\nTotal,1\n").unwrap();
    assert_eq!(list.notes, ["the last row, Total, is run as a subtask: take it out if it is a sum"]);
}

#[test]
fn format_is_detected_by_extension_then_content() {
    for (extension, text, expected) in [
        (Some("csv"), "a 1", SubtaskListFormat::Csv),
        (Some("CSV"), "", SubtaskListFormat::Csv),
        (Some("jsonl"), "", SubtaskListFormat::JsonLines),
        (Some("ndjson"), "", SubtaskListFormat::JsonLines),
        (Some("json"), "", SubtaskListFormat::JsonLines),
        (Some("txt"), "a 1", SubtaskListFormat::Plain),
        (None, "", SubtaskListFormat::Plain),
        (None, "\u{feff}\n {\"name\"", SubtaskListFormat::JsonLines),
        (None, "[", SubtaskListFormat::JsonLines),
        (None, "# x,y\n\nname,cells\n", SubtaskListFormat::Csv),
        (None, "cells, name\n", SubtaskListFormat::Csv),
        (None, "a 1 x,y\nb,c", SubtaskListFormat::Plain),
        (None, "Name;Cells\n", SubtaskListFormat::Csv),
        (None, "eta\tcells\tname\n", SubtaskListFormat::Csv),
    ] {
        assert_eq!(SubtaskListFormat::detect(extension, text.as_bytes()), expected, "{extension:?} {text:?}");
    }
}

proptest! {
    /// Arbitrary input yields a list or an error, never a panic.
    #[test]
    fn list_parsers_never_panic(head in 0usize..4, tail in prop::collection::vec(any::<u8>(), 0..80)) {
        let heads: [&[u8]; 4] = [b"name,cells,args\n", b"{\"name\":\"a\",", b"", b"name,cells\n\""];
        let bytes = [heads[head], &tail].concat();
        for format in [SubtaskListFormat::Plain, SubtaskListFormat::Csv, SubtaskListFormat::JsonLines, SubtaskListFormat::detect(None, &bytes)] {
            let kernel = vec![b"k".to_vec(), b"{name}{".to_vec()];
            let _ = parse_list(format, &bytes, &SubtaskListOptions { kernel, ..SubtaskListOptions::default() });
        }
    }
}

#[test]
fn thousands_separators_cause_error_or_warning() {
    for table in [
        "cells;eta\n40.310;0,5\n",
        "cells;eta\n4;1.200,5\n",
        "cells,eta\n\"40,310\",1\n",
        "cells;eta\n40\u{a0}310;1\n",
    ] {
        let error = csv(table).unwrap_err();
        assert!(error.contains("line 2") && error.contains("thousands"), "{table}: {error}");
    }
    let warns = |table| {
        list(SubtaskListFormat::Csv, table).unwrap().notes.iter().any(|note| note.contains("thousands"))
    };
    assert!(warns("cells;eta\n40.310;1\n"));
    assert!(!warns("cells;eta\n4;1.125\n5;0.125\n"));
}

#[test]
fn a_decimal_comma_may_have_an_exponent() {
    assert_eq!(csv("cells;eta\n4,031E+04;-1,5E-03\n").unwrap(), csv("cells,eta\n40310,-1.5E-03\n").unwrap());
}
