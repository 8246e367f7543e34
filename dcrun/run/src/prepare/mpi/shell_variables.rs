//! Expands shell variables in a script's lines, as far as possible without running it.

use std::collections::BTreeMap;
use std::ffi::OsString;

/// The longest value of a shell variable that is expanded. Longer values are lists or data, and name no program.
const VALUE_BYTES_MAX: usize = 512;

pub(crate) struct ShellVariableExpander<'a> {
    environment: &'a [(OsString, OsString)],
    assigned: BTreeMap<String, String>,
}

/// Splits off the name of a variable at the beginning of a text.
fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
}

impl<'a> ShellVariableExpander<'a> {
    pub(crate) fn new(environment: &'a [(OsString, OsString)]) -> Self {
        Self { environment, assigned: BTreeMap::new() }
    }

    fn value(&self, name: &str) -> Option<&str> {
        let inherited = || self.environment.iter().find(|(known, _)| known == name)?.1.to_str();
        self.assigned
            .get(name)
            .map(String::as_str)
            .or_else(inherited)
            .filter(|it| it.len() <= VALUE_BYTES_MAX)
    }

    /// Replaces `$NAME`, `${NAME}` and `${NAME:-DEFAULT}` in a script's line where a value is known, and remembers the
    /// line's assignments for later lines.
    pub(crate) fn expand(&mut self, line: &str) -> String {
        let mut expanded = String::new();
        for command in line.split_inclusive([';', '\n']) {
            let command = self.substitute(command);
            self.record_assignment(command.trim_end_matches([';', '\n']));
            expanded += &command;
        }
        expanded
    }

    fn substitute(&self, text: &str) -> String {
        let mut pieces = text.split('$');
        let mut expanded = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let (value, rest) = match piece.strip_prefix('{').and_then(|inner| inner.split_once('}')) {
                Some((inner, rest)) => {
                    let (name, default) = split_name(inner);
                    (self.value(name).or(default.strip_prefix(":-")), rest)
                }
                None => (self.value(split_name(piece).0), split_name(piece).1),
            };
            match value {
                Some(value) => expanded.extend([value, rest]),
                None => expanded.extend(["$", piece]),
            }
        }
        expanded
    }

    fn record_assignment(&mut self, command: &str) {
        let command = command.trim();
        let (name, rest) = split_name(command.strip_prefix("export ").unwrap_or(command));
        let Some(value) = rest.strip_prefix('=') else { return };
        let value = match value.strip_prefix(['"', '\'']) {
            Some(quoted) => quoted.split(['"', '\'']).next(),
            None => value.split_whitespace().next(),
        };
        if let Some(value) = value.filter(|value| !value.contains(['$', '`'])) {
            self.assigned.insert(name.to_owned(), value.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_variables_are_expanded_and_others_kept() {
        let environment = [("RUN".into(), "mpirun -n 2".into())];
        let mut variables = ShellVariableExpander::new(&environment);
        for (line, expanded) in [
            ("$RUN ${RUN}x $RUNS $1 $(pwd)/a ${", "mpirun -n 2 mpirun -n 2x $RUNS $1 $(pwd)/a ${"),
            ("export BIN=\"/my dir\"; $BIN/lmp", "export BIN=\"/my dir\"; /my dir/lmp"),
            ("LMP=${LMP:-lmp}", "LMP=lmp"),
            ("HERE=$(pwd)", "HERE=$(pwd)"),
            ("\"$LMP\" $HERE/in", "\"lmp\" $HERE/in"),
        ] {
            assert_eq!(variables.expand(line), expanded);
        }
    }
}
