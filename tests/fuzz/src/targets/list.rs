//! Lists of subtasks: plain, CSV and JSON lines. The first byte selects the file's extension.

use dc_lists::{SubtaskListFormat, SubtaskListOptions, is_valid_name, parse_label, parse_list, read_list};
use dc_model::Subtask;

pub fn run(data: &[u8]) {
    let Some((selector, bytes)) = data.split_first() else { return };
    let extension = [None, Some("csv"), Some("json")][usize::from(selector % 3)];
    let options =
        SubtaskListOptions { default_cores: u32::from(selector / 3), ..SubtaskListOptions::default() };
    let Ok(list) = read_list(extension, bytes, &options) else { return };
    let subtasks = list.subtasks;
    assert!(!subtasks.is_empty() && subtasks.len() <= bytes.len());
    let mut names: Vec<_> = subtasks.iter().filter_map(|subtask| subtask.name.as_deref()).collect();
    names.sort_unstable();
    assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "a name stands for one subtask");
    let mut plain = Vec::new();
    for subtask in &subtasks {
        assert!(subtask.cores > 0);
        assert!(
            subtask.args.iter().all(|arg| !arg.iter().skip(1).any(|byte| *byte == 0)),
            "a zero byte marks variables"
        );
        assert!(subtask.name.as_deref().is_none_or(|name| parse_label(name.as_bytes()).is_some()));
        write_plain_line(&mut plain, subtask);
    }
    let total = subtasks.iter().try_fold(0u64, |sum, subtask| sum.checked_add(subtask.cells));
    assert!(total.is_some(), "the sum of all cells is a number");
    // Each subtask of a plain list is one line, and has a name.
    let fits = |subtask: &Subtask| {
        subtask.name.as_deref().is_some_and(|name| is_valid_name(name.as_bytes()))
            && !subtask.args.iter().any(|arg| arg.iter().any(|byte| b"\n\r\0".contains(byte)))
    };
    if subtasks.iter().all(fits) {
        let again = parse_list(SubtaskListFormat::Plain, &plain, &SubtaskListOptions::default())
            .map(|list| list.subtasks);
        assert_eq!(again, Ok(subtasks), "{}", String::from_utf8_lossy(&plain));
    }
}

/// Writes a subtask as a line of a plain list.
fn write_plain_line(out: &mut Vec<u8>, subtask: &Subtask) {
    let name = subtask.name.as_deref().unwrap_or_default();
    out.extend(format!("{name} {} {}", subtask.cells, subtask.cores).bytes());
    for arg in subtask.args.iter() {
        out.extend(b" ''");
        // Text is put in single quotes, and single quotes themselves in double quotes.
        for piece in arg.split_inclusive(|byte| *byte == b'\'') {
            let (text, quote) = piece.strip_suffix(b"'").map_or((piece, &b""[..]), |text| (text, b"\"'\""));
            out.push(b'\'');
            out.extend(text);
            out.push(b'\'');
            out.extend(quote);
        }
    }
    out.push(b'\n');
}

pub fn seeds() -> Vec<Vec<u8>> {
    let lists: [(u8, &[u8]); 9] = [
        (0, b"north 100\nsouth 200 2 --fast 'a b' # comment\n\n# all\n"),
        (3, b"\xef\xbb\xbfa 0 \"7\" x\"y z\"'\"'\r\nb 18446744073709551615\n"),
        (1, b"name,cells,cores,args\na,1,2,-x 3\n\"b\",2,,\"-y \"\"q\"\"\"\n"),
        (1, b"cells,name\r\n5,x\r\n6,y\r\n"),
        (1, b"name;cells\na;1\n"),
        (2, b"{\"name\":\"a\",\"cells\":3}\n{\"name\":\"b\",\"cells\":4,\"cores\":2,\"args\":[\"-x\",\"y z\"]}\n"),
        (2, b"{\"cells\":1,\"name\":\"\\u0061\"}"),
        (0, b"a -1\n"),
        (0, b"a 1\na 2\n"),
    ];
    lists.iter().map(|(selector, list)| [&[*selector], *list].concat()).collect()
}
