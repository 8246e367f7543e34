//! Lists of shell commands, one in each line, in the format of GNU parallel, disBatch and TACC's launcher.

use super::{ListLineError, SubtaskListError, plain::FieldTokenizer};
use dc_model::Subtask;
use dc_model::syntax::text::FileText;

/// Creates a subtask for each command, with the command as its only argument. Skips blank lines, and lines
/// that begin with a `#`.
///
/// # Errors
/// The list has no command, or a command contains a NUL byte.
pub fn parse_commands(bytes: &[u8], default_cores: u32) -> Result<Vec<Subtask>, SubtaskListError> {
    let text = FileText::decode(bytes).exact()?;
    super::check_line_count(&text)?;
    let mut subtasks = Vec::new();
    for (line, command) in (1..).zip(text.lines()) {
        let command = command.as_bytes().trim_ascii();
        if command.is_empty() || command.starts_with(b"#") {
            continue;
        }
        if let Some(at) = command.iter().position(|byte| *byte == 0) {
            return Err(SubtaskListError::InvalidLine {
                line,
                problem: ListLineError::NulByte { column: at + 1 },
            });
        }
        subtasks.push(Subtask {
            args: [command].into_iter().collect(),
            ..Subtask::unnamed(1, default_cores.max(1))
        });
    }
    if subtasks.is_empty() { Err(SubtaskListError::NoCommands) } else { Ok(subtasks) }
}

/// Whether the lines of a plain list are probably commands: no line has a number as its second word.
pub(super) fn looks_like_commands(text: &[u8]) -> bool {
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let mut some = lines.filter(|line| !line.is_empty() && !line.starts_with(b"#")).take(20).peekable();
    let is_command = |line: &[u8]| {
        let mut fields = FieldTokenizer::new(line);
        let mut next = || fields.try_next().ok().flatten().map(|field| field.raw);
        match (next(), next()) {
            (Some(first), None) => first.contains(&b'/'),
            (Some(_), Some(second)) => {
                !std::str::from_utf8(second).is_ok_and(|text| text.parse::<f64>().is_ok())
            }
            (None, _) => false,
        }
    };
    some.peek().is_some() && some.all(is_command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_becomes_one_command() {
        let list =
            parse_commands(b"#!/bin/sh\n\n./sim --in 'c d' > c.log 2>&1 # one\r\n  touch B\n", 2).unwrap();
        let words: Vec<_> = list.iter().map(|subtask| subtask.args.to_vec()).collect();
        assert_eq!(words, [[b"./sim --in 'c d' > c.log 2>&1 # one".to_vec()], [b"touch B".to_vec()]]);
        assert!(list.iter().all(|subtask| (subtask.cells, subtask.cores) == (1, 2)));
        assert_eq!(parse_commands(b"# x\n", 1), Err(SubtaskListError::NoCommands));
        assert!(parse_commands(b"a\0", 1).is_err());
    }

    #[test]
    fn commands_are_distinguished_from_plain_list() {
        for text in ["touch A\n./sim --in c\n", "./run1\n/x/y\n", "# x\npython3 a.py 5\n"] {
            assert!(looks_like_commands(text.as_bytes()), "{text}");
        }
        for text in ["", "north 5\nsouth x\n", "north\n", "a 1.5\n", "a -5\n"] {
            assert!(!looks_like_commands(text.as_bytes()), "{text}");
        }
    }
}
