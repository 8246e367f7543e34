//! How dc checkpoints a program that writes restart files of its own (dc-restart-files(7)).

use super::text_fields;

/// In a restart command or a restart input: the restart file.
pub const CHECKPOINT_PLACEHOLDER: &str = "{checkpoint}";
/// In a restart command: the command line of the first attempt.
pub const COMMAND_PLACEHOLDER: &str = "{command}";
/// In a restart command: the file that holds [`RestartFileOptions::restart_input`].
pub const INPUT_PLACEHOLDER: &str = "{input}";

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RestartFileOptions {
    /// File name patterns with wildcards. A generation has a match of each.
    pub patterns: Vec<String>,
    /// The pattern of the file that the program writes last in each save.
    pub done_pattern: Option<String>,
    /// Whether the job is restarted once, at its first checkpoint.
    pub tests_restart: bool,
    /// Whether a job whose saves are all unusable starts from the beginning.
    pub may_begin_again: bool,
    /// A shell command; `None`: the job's own command finds the files.
    pub restart_command: Option<String>,
    /// The program's input, as a recipe has rewritten it for a restart.
    pub restart_input: Option<String>,
    /// The name of a file with the data that the run begins from. Once the job is made, also its fingerprint.
    pub data_file: Option<String>,
    pub save_by: Option<SaveMethod>,
    /// A file by which the program is asked to save. One that is left over would stop the next run.
    pub request_file: Option<String>,
    /// Whether the program removes that file when it obeys.
    pub removes_request_file: bool,
    /// Whether the files fit together only after the program has exited on request.
    pub is_saved_by_exit: bool,
    /// Seconds between requests to save, unless `DC_CHECKPOINT_INTERVAL` is set.
    pub interval_s: Option<u32>,
}

/// How a program is asked to write its restart files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SaveMethod {
    Signal(u8),
    /// A shell command.
    Command(String),
}

impl RestartFileOptions {
    /// Whether the program is told the name of its restart file, and so does not search for one.
    #[must_use]
    pub fn names_checkpoint(&self) -> bool {
        self.restart_command.iter().chain(&self.restart_input).any(|it| it.contains(CHECKPOINT_PLACEHOLDER))
    }

    pub(super) fn encode(&self) -> String {
        let patterns = self.patterns.iter().map(|pattern| Some(('p', pattern.clone())));
        let others = [
            self.restart_command.clone().map(|text| ('r', text)),
            self.restart_input.clone().map(|text| ('i', text)),
            self.save_by.as_ref().map(|method| match method {
                SaveMethod::Signal(signal) => ('s', signal.to_string()),
                SaveMethod::Command(text) => ('c', text.clone()),
            }),
            self.request_file.clone().map(|text| ('f', text)),
            self.removes_request_file.then(|| ('d', String::new())),
            self.is_saved_by_exit.then(|| ('e', String::new())),
            self.interval_s.map(|seconds| ('t', seconds.to_string())),
            self.data_file.clone().map(|text| ('a', text)),
            self.done_pattern.clone().map(|text| ('m', text)),
            self.tests_restart.then(|| ('x', String::new())),
            self.may_begin_again.then(|| ('b', String::new())),
        ];
        text_fields::encode(patterns.chain(others).flatten())
    }

    /// Decodes the options, skipping fields that a later release has added.
    pub(super) fn decode(encoded: &str) -> Option<Self> {
        let mut options = Self::default();
        for (tag, text) in text_fields::decode(encoded)? {
            match tag {
                "p" => options.patterns.push(text.to_owned()),
                "r" => options.restart_command = Some(text.to_owned()),
                "i" => options.restart_input = Some(text.to_owned()),
                "s" => options.save_by = Some(SaveMethod::Signal(text.parse().ok()?)),
                "c" => options.save_by = Some(SaveMethod::Command(text.to_owned())),
                "f" => options.request_file = Some(text.to_owned()),
                "d" => options.removes_request_file = true,
                "e" => options.is_saved_by_exit = true,
                "t" => options.interval_s = Some(text.parse().ok()?),
                "a" => options.data_file = Some(text.to_owned()),
                "m" => options.done_pattern = Some(text.to_owned()),
                "x" => options.tests_restart = true,
                "b" => options.may_begin_again = true,
                _ => {}
            }
        }
        (!options.patterns.is_empty()).then_some(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_keep_their_encoding() {
        let options = RestartFileOptions {
            patterns: vec!["a:*".to_owned(), "é".to_owned()],
            restart_command: Some("x {input}".to_owned()),
            restart_input: Some("1\n".to_owned()),
            save_by: Some(SaveMethod::Signal(10)),
            request_file: Some("x".to_owned()),
            removes_request_file: true,
            is_saved_by_exit: true,
            interval_s: Some(60),
            data_file: Some("d".to_owned()),
            ..RestartFileOptions::default()
        };
        let text = "p3:a:*p2:ér9:x {input}i2:1\ns2:10f1:xd0:e0:t2:60a1:d";
        assert_eq!(options.encode(), text);
        assert_eq!(RestartFileOptions::decode(&format!("{text}z1:?")), Some(options.clone()));

        let marked = RestartFileOptions {
            done_pattern: Some("ok".to_owned()),
            tests_restart: true,
            may_begin_again: true,
            ..options
        };
        assert_eq!(marked.encode(), format!("{text}m2:okx0:b0:"));
        assert_eq!(RestartFileOptions::decode(&marked.encode()), Some(marked));
        for damaged in ["", "p", "p9:a", "p1:é", "é1:a", "r1:x"] {
            assert_eq!(RestartFileOptions::decode(damaged), None, "{damaged}");
        }
    }
}
