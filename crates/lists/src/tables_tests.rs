//! Tables of subtasks: every column, every error with its line, and the detection of the format by name and
//! content.

use crate::{SubtaskList, SubtaskListFormat, SubtaskListOptions, parse_list, read_list};
use dc_model::Subtask;
use proptest::prelude::*;

fn list(extension: &str, text: &str) -> Result<SubtaskList, String> {
    let options = SubtaskListOptions { default_cores: 2, ..SubtaskListOptions::default() };
    read_list(Some(extension), text.as_bytes(), &options).map_err(|error| error.to_string())
}

fn csv(text: &str) -> Result<Vec<Subtask>, String> {
    list("csv", text).map(|list| list.subtasks)
}

fn json(text: &str) -> Result<Vec<Subtask>, String> {
    list("json", text).map(|list| list.subtasks)
}

fn options_for(words: &[&str]) -> SubtaskListOptions {
    let kernel = ["./model"].iter().chain(words).map(|word| word.as_bytes().to_vec()).collect();
    SubtaskListOptions { kernel, ..SubtaskListOptions::default() }
}

/// The arguments of each row that runs, for a command with this one word.
fn runs(extension: &str, text: &str, word: &str) -> Result<String, String> {
    let options = options_for(&[word]);
    let list = read_list(Some(extension), text.as_bytes(), &options).map_err(|error| error.to_string())?;
    let mut rows = Vec::new();
    for subtask in list.subtasks.iter().filter(|subtask| subtask.cells > 0) {
        let shared = options.kernel[1..list.shared_word_count].iter().map(Vec::as_slice);
        let own = subtask.args.iter().filter(|entry| !entry.starts_with(b"\0"));
        rows.push(shared.chain(own).map(String::from_utf8_lossy).collect::<Vec<_>>().join(" "));
    }
    Ok(rows.join("|"))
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
    let mut plain = list("txt", plain).unwrap().subtasks;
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
fn a_field_too_many_is_an_index_only_as_r_writes_it() {
    assert_eq!(csv("x,y\n\"a\",2,3\n"), csv("x,y\n2,3\n"));
    assert_eq!(runs("txt", "\"x\" \"y\"\n\"1\" 2 \"a b\"\n", "{x}/{y}").unwrap(), "2/a b");
    assert_eq!(runs("txt", "x\ty\n1\t2\t3\n", "{x}/{y}").unwrap(), "2/3");
    assert!(csv("x,y\n1,2,3\n").unwrap_err().contains("the number of fields is 3"));
}

#[test]
fn an_index_with_a_single_column_keeps_its_header() {
    let plain = list("csv", "opt\nadam\nsgd\n").unwrap();
    for text in [
        ",opt\nsmall,adam\nmid,sgd\n",
        "\"\",\"opt\"\n\"1\",\"adam\"\n\"2\",\"sgd\"\n",
        ",opt,\n0,adam,\n1,sgd,\n",
        ",Title\n,opt,\n0,adam,\n1,sgd,\n",
        "Title,\n,opt\n0,adam\n1,sgd\n",
    ] {
        assert_eq!(list("csv", text).unwrap().subtasks, plain.subtasks, "{text}");
    }
}

#[test]
fn the_first_line_is_the_header_however_it_is_written() {
    for header in [
        "eta depth",
        "# eta depth",
        "#eta depth",
        "ETA Depth",
        "# a remark\n# eta depth",
        "# my runs\neta depth",
    ] {
        for separator in [" ", "   ", "\t", ",", ";", ", "] {
            let header = header
                .replace("eta d", &format!("eta{separator}d"))
                .replace("A D", &format!("A{separator}D"));
            let text = format!("{header}\n0.1{separator}200\n0.2{separator}0\n");
            for extension in ["", "txt", "csv", "tsv"] {
                assert_eq!(
                    runs(extension, &text, "{eta}/{depth}").as_deref(),
                    Ok("0.1/200|0.2/0"),
                    "{extension} {text}"
                );
                if !header.contains("remark") {
                    let parameters = list(extension, &text).map(|list| list.parameters.len());
                    assert_eq!(parameters, Ok(2), "without placeholders: {extension} {text}");
                }
            }
        }
    }
    for (extension, text, word, expected) in [
        ("tsv", "#SampleID\tsite\nS1\tgut\nS2\tskin\n", "{SampleID}", "S1|S2"),
        ("tsv", "#SampleID\tsite\nS1\tgut\nS2\tskin\n", "x", "x|x"),
        ("txt", "# sample site\nS1 gut\nS2 skin\n", "{site}", "gut|skin"),
        ("txt", "# site depth\nnorth 0\n", "$DC_PARAM_DEPTH", "$DC_PARAM_DEPTH"),
        ("csv", "# eta depth\n0.1,200\n", "{depth}", "200"),
        ("csv", "# seed\n1\n2\n", "{seed}", "1|2"),
        ("txt", "seed\n1\n2\n", "{seed}", "1|2"),
        ("txt", "Run no,eta\n1,2\n", "{Run no}", "1"),
        ("txt", "NAME CELLS\na 5\n", "{name}", "a"),
        ("csv", "site name\nMauna Loa\n", "{site name}", "Mauna Loa"),
        ("csv", "kind,unit\ncpu,h\nmem,name\nio,s\n", "{kind}", "cpu|mem|io"),
        ("csv", "kind,n\ncpu,1\nmem,2\nio,3\n", "x", "x|x|x"),
        ("csv", "# a,b\nopt,site\nadam,gut\n", "{opt}", "adam"),
        ("csv", "Project,Ocean\nopt,site\nadam,gut\n", "{opt}", "adam"),
    ] {
        assert_eq!(runs(extension, text, word).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn plain_lists_stay_plain() {
    for text in [
        "north 5 x,y\nisle 0\n",
        "# name cells args\nnorth 5 x,y\nisle 0\n",
        "# basin cells file\nnorth 5 x,y\nisle 0 z\n",
        "# my three basins\nnorth 5 x,y\n",
        "Name Cells Arguments\nnorth 5 x,y\n",
        "# my three basins here\n\"Mauna Loa\" 5 x,y\n",
        "mem\t5\tx,y\n",
    ] {
        assert_eq!(runs("txt", text, "-v").as_deref(), Ok("-v x,y"), "{text}");
    }
}

#[test]
fn an_ambiguous_file_is_refused() {
    for (extension, text, reported) in [
        ("txt", "# year depth\n1990 200\n", "line 1: this may be a table's header or a remark"),
        ("txt", "# site depth\nnorth 5\nsouth 0\n", "line 1: this may be a table's header or a remark"),
        ("csv", "# sample, site\nS1,gut\n", "line 1: this line or line 2 may be the header"),
        ("csv", "kind,unit\ncpu,h\nmem,GB\n", "line 1: this line or line 3 may be the header"),
        ("csv", "id,n\n#1,5\n2,6\n", "line 2: #1 may be a value or a comment"),
        ("csv", "steps,n\n#100000,5\n2,6\n", "line 2: #100000 may be a value or a comment"),
        ("csv", "tag\n#sea\nice\n", "line 2: #sea may be a value or a comment"),
        ("csv", "name,cells\na,1\nb,2\nTotal,3\n", "line 4: this row is the sum"),
    ] {
        let error = list(extension, text).unwrap_err();
        assert!(error.starts_with(reported), "{text}: {error}");
    }
}

#[test]
fn rows_and_values_reach_the_program_as_they_were_saved() {
    for (text, word, expected) in [
        (
            "colour,n\n#ff0000,1\n\"#a\",2\n# a remark\n#remark\n# red,3\n#000000,4\n",
            "{colour}",
            "#ff0000|#a|#000000",
        ),
        ("cells,dose\n0,1\n0.5,1\nHeLa,1\n", "{cells}", "0|0.5|HeLa"),
        ("a,b\n\" \",1\n \"x \" ,2\n y ,3\n", "[{a}]", "[ ]|[x ]|[y]"),
        ("a\n\"\"\nx;y\n", "[{a}]", "[]|[x;y]"),
        ("args,n\n-v,1\n", "{args}", "-v"),
        ("op,n\nmin,1\nmax,1\nsum,1\n", "{op}", "min|max|sum"),
        ("op,n\nsum,1\nsum,2\nsum,3\n", "{n}", "1|2|3"),
        (",n\n0,3\n", "{}${n}{n}", "{}${n}3"),
    ] {
        assert_eq!(runs("csv", text, word).as_deref(), Ok(expected), "{text}");
    }
    assert_eq!(runs("json", r#"{"v": 1.10, "s": " "}"#, "{v}[{s}]").unwrap(), "1.10[ ]");
    let wells = read_list(Some("csv"), b"cells\n0\n100\n", &options_for(&["{cells}"])).unwrap();
    assert_eq!((wells.subtasks[1].cells, wells.parameters), (100, vec![b"cells".to_vec()]));
    let scaling = read_list(Some("csv"), b"cores\n1\n2\n", &options_for(&["{cores}"])).unwrap();
    assert_eq!((scaling.subtasks[1].cores, scaling.parameters), (2, vec![b"cores".to_vec()]));
}

#[test]
fn a_name_in_braces_is_a_column_or_an_error() {
    let error = runs("csv", "eta\n1\n", "--eta={etta}").unwrap_err();
    assert_eq!(error, "{etta} is no column (the header has eta); write {{etta}} to give the program {etta}");
    for word in ["out_{eta:03d}", "{eta:.2f}", "{eta:04}"] {
        assert!(runs("csv", "eta\n1\n", word).unwrap_err().contains("is no column"), "{word}");
    }
    assert_eq!(
        runs("csv", "eta\n1\n", "{eta} {eta:1} {eta:.a} {{eta:d}}").unwrap(),
        "1 {eta:1} {eta:.a} {eta:d}"
    );
    assert!(runs("txt", "a 1\n", "{name}").unwrap_err().contains("the list has no header"));
    assert_eq!(runs("txt", "a 1 x\n", "{{name}}").unwrap(), "{name} x");
    assert_eq!(
        runs("csv", "eta\n1\n", "f'{{y}}' {\"eta\":{eta}} {{eta}}").unwrap(),
        "f'{y}' {\"eta\":1} {1}"
    );
    for word in
        ["{print}", "NR>1{print NF}", "{ n++ }", "{exit}", "${HOME}", "{a,b}", "{1..3}", "{\"a\": {}}"]
    {
        assert_eq!(runs("csv", "eta\n1\n", word).unwrap(), word);
    }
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
        ["./sim", "--fast", "--eta={eta}", "{{x}}", "{Run no}"].map(|word| word.as_bytes().to_vec()).to_vec();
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
    assert!(list.notes[1].contains("fractions"), "{:?}", list.notes);
    let options = SubtaskListOptions { columns: vec![("cells".into(), "n".into())], ..options };
    let error = parse_list(SubtaskListFormat::Csv, table.as_bytes(), &options).unwrap_err().to_string();
    assert_eq!(error, "line 1: --columns: the header has no column n");
}

proptest! {
    /// Arbitrary input yields a list or an error, never a panic.
    #[test]
    fn list_parsers_never_panic(head in 0usize..4, tail in prop::collection::vec(any::<u8>(), 0..80)) {
        let heads: [&[u8]; 4] = [b"name,cells,args\n", b"{\"name\":\"a\",", b"", b"name,cells\n\""];
        let bytes = [heads[head], &tail].concat();
        for extension in ["txt", "csv", "json"] {
            for bytes in [&bytes[..], String::from_utf8_lossy(&bytes).as_bytes()] {
                let _ = read_list(Some(extension), bytes, &options_for(&["{name}{"]));
            }
        }
    }

    /// The same for text of the characters that decide a table's shape.
    #[test]
    fn table_reader_never_panics(text in "[ax1#\", ;\t\r\n]{0,30}") {
        for extension in ["txt", "csv"] {
            let _ = runs(extension, &text, "{x}");
        }
    }
}

#[test]
fn thousands_separators_are_refused() {
    for table in [
        "cells;eta\n40.310;0,5\n",
        "cells;eta\n40.310;1\n",
        "cells;eta\n4;1.200,5\n",
        "cells,eta\n\"40,310\",1\n",
        "cells;eta\n40\u{a0}310;1\n",
    ] {
        let error = csv(table).unwrap_err();
        assert!(error.contains("line 2") && error.contains("thousands"), "{table}: {error}");
    }
    assert!(csv("cells;eta\n4;1.125\n5;0.125\n").is_ok());
}

#[test]
fn a_decimal_comma_may_have_an_exponent() {
    assert_eq!(csv("cells;eta\n4,031E+04;-1,5E-03\n").unwrap(), csv("cells,eta\n40310,-1.5E-03\n").unwrap());
}
