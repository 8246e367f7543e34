//! The arguments of a subtask. A job may have a hundred thousand subtasks with a hundred words each, so all
//! words of a subtask share one allocation, each after its length.

/// The first byte of an entry that is not an argument but a variable of the subtask's environment,
/// `NAME=value`. It is unambiguous, because arguments cannot contain a zero byte.
pub const VARIABLE_ENTRY_PREFIX: u8 = 0;

/// Prefix of an entry that overrides the job's program for one subtask. The program's number within the MPI job and its
/// path follow. The subtask's arguments then start at argv\[0\].
const PROGRAM_ENTRY_PREFIX: [u8; 2] = [VARIABLE_ENTRY_PREFIX, 0];

/// The beginning of the variable that has a row's value in a column of its table.
const PARAMETER_VARIABLE_PREFIX: &[u8] = b"DC_PARAM_";
/// The variable with a row's name. A row has it only if a file is named by it.
pub const ROW_NAME_VARIABLE: &str = "DC_ROW_NAME";

/// The beginning of the entry with a row's value in this column, up to the `=`.
#[must_use]
pub fn parameter_entry_prefix(column: &[u8]) -> Vec<u8> {
    let mut entry = [&[VARIABLE_ENTRY_PREFIX], PARAMETER_VARIABLE_PREFIX].concat();
    for byte in column {
        entry.push(if byte.is_ascii_alphanumeric() { byte.to_ascii_uppercase() } else { b'_' });
    }
    entry.push(b'=');
    entry
}

/// One decoded entry of [`SubtaskArgs`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SubtaskArgEntry<'a> {
    Argument(&'a [u8]),
    /// `NAME=value`.
    Variable(&'a [u8]),
    Program {
        number: u32,
        path: &'a [u8],
    },
}

impl<'a> From<&'a [u8]> for SubtaskArgEntry<'a> {
    fn from(entry: &'a [u8]) -> Self {
        let program = entry.strip_prefix(&PROGRAM_ENTRY_PREFIX).and_then(<[u8]>::split_first_chunk);
        match (program, entry) {
            (Some((number, path)), _) => Self::Program { number: u32::from_le_bytes(*number), path },
            (None, [VARIABLE_ENTRY_PREFIX, variable @ ..]) => Self::Variable(variable),
            _ => Self::Argument(entry),
        }
    }
}

/// Encodes an entry that selects the subtask's program.
#[must_use]
pub fn encode_program_entry(number: u32, path: &[u8]) -> Vec<u8> {
    [&PROGRAM_ENTRY_PREFIX[..], &number.to_le_bytes(), path].concat()
}

/// Returns which program of an MPI job a subtask's argument entries select: its number, and its path if that differs
/// from the job's program.
pub fn program<'a>(entries: impl IntoIterator<Item = &'a [u8]>) -> (u32, Option<&'a [u8]>) {
    let mut programs = entries.into_iter().filter_map(|entry| match entry.into() {
        SubtaskArgEntry::Program { number, path } => Some((number, Some(path))),
        _ => None,
    });
    programs.next().unwrap_or_default()
}

/// Encodes an entry of a subtask's arguments that sets an environment variable.
#[must_use]
pub fn encode_variable_entry(name: &str, value: &str) -> Vec<u8> {
    [&[VARIABLE_ENTRY_PREFIX], name.as_bytes(), b"=", value.as_bytes()].concat()
}

/// Returns the value that a subtask's argument entries assign to the environment variable `name`.
#[must_use]
pub fn variable_value<'a>(entries: &'a [Vec<u8>], name: &str) -> Option<&'a str> {
    let value = |entry: &'a Vec<u8>| {
        entry.strip_prefix(&[VARIABLE_ENTRY_PREFIX])?.strip_prefix(name.as_bytes())?.strip_prefix(b"=")
    };
    std::str::from_utf8(entries.iter().find_map(value)?).ok()
}

/// A subtask's arguments, packed into one allocation.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct SubtaskArgs(Box<[u8]>);

impl SubtaskArgs {
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (len, after) = rest.split_first_chunk()?;
            let (arg, after) = after.split_at_checked(u32::from_le_bytes(*len) as usize)?;
            rest = after;
            Some(arg)
        })
    }

    /// The values of a table's row, each after the name of its column in upper case.
    pub fn parameters(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.iter().filter_map(|entry| {
            let parameter =
                entry.strip_prefix(&[VARIABLE_ENTRY_PREFIX])?.strip_prefix(PARAMETER_VARIABLE_PREFIX)?;
            let name_end = parameter.iter().position(|byte| *byte == b'=')?;
            Some((&parameter[..name_end], &parameter[name_end + 1..]))
        })
    }

    /// The value of a table's row in a column.
    #[must_use]
    pub fn column(&self, column: &[u8]) -> Option<&[u8]> {
        let value_after = |prefix: Vec<u8>| self.iter().find_map(|entry| entry.strip_prefix(&prefix[..]));
        match value_after(parameter_entry_prefix(column)) {
            None if column == b"name" => value_after(encode_variable_entry(ROW_NAME_VARIABLE, "")),
            value => value,
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[must_use]
    pub fn to_vec(&self) -> Vec<Vec<u8>> {
        self.iter().map(<[u8]>::to_vec).collect()
    }
}

impl<T: AsRef<[u8]>> FromIterator<T> for SubtaskArgs {
    /// # Panics
    /// If an argument exceeds 4 GiB, which no process could be given.
    fn from_iter<I: IntoIterator<Item = T>>(args: I) -> Self {
        let mut bytes = Vec::new();
        for arg in args {
            let arg = arg.as_ref();
            assert!(arg.len() <= u32::MAX as usize, "an argument below 4 GiB");
            bytes.extend_from_slice(&(arg.len() as u32).to_le_bytes());
            bytes.extend_from_slice(arg);
        }
        Self(bytes.into())
    }
}

impl std::fmt::Debug for SubtaskArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter().map(String::from_utf8_lossy)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn args_round_trip() {
        let words: [&[u8]; 4] = [b"--lat", b"", b"a\0b\xff", b"-90"];
        let args: SubtaskArgs = words.into_iter().collect();
        assert_eq!(args.iter().collect::<Vec<_>>(), words);
        assert!(!args.is_empty() && SubtaskArgs::default().is_empty());
        assert_eq!(SubtaskArgs::default().iter().count(), 0);
        let one_empty: SubtaskArgs = [""].into_iter().collect();
        assert_eq!(one_empty.to_vec(), [b""]);
    }

    #[test]
    fn entry_kinds_are_distinguished() {
        let entries = [b"a".to_vec(), b"\0A=1".to_vec(), encode_program_entry(258, b"/k"), b"".to_vec()];
        let found: Vec<SubtaskArgEntry<'_>> =
            entries.iter().map(|entry| SubtaskArgEntry::from(&entry[..])).collect();
        let program_1 = SubtaskArgEntry::Program { number: 258, path: b"/k" };
        assert_eq!(
            found,
            [
                SubtaskArgEntry::Argument(b"a"),
                SubtaskArgEntry::Variable(b"A=1"),
                program_1,
                SubtaskArgEntry::Argument(b"")
            ]
        );
        assert_eq!(program(entries.iter().map(|entry| &entry[..])), (258, Some(&b"/k"[..])));
        assert_eq!(program([&b"a"[..]]), (0, None));
    }
}
