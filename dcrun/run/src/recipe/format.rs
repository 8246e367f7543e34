//! The keys and rules of a recipe's file. Users have files of their own, so keys are only ever added.

use regex_lite::{Regex, RegexBuilder};
use serde::Deserialize;

/// A regular expression in which `^` and `$` match at each line.
#[derive(Deserialize, Debug)]
#[serde(try_from = "String")]
pub(super) struct LineRegex(pub Regex);

impl TryFrom<String> for LineRegex {
    type Error = regex_lite::Error;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        RegexBuilder::new(&text).multi_line(true).build().map(Self)
    }
}

/// The text that a rule reads.
#[derive(Deserialize, Clone, Copy, PartialEq, Eq, Default, Debug)]
#[serde(rename_all = "lowercase")]
pub(super) enum RuleSubject {
    #[default]
    Input,
    Program,
    /// The program's arguments, one on each line.
    Command,
    Environment,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct ValueRule {
    pub name: String,
    #[serde(rename = "in", default)]
    pub subject: RuleSubject,
    pub find: Option<LineRegex>,
    pub text: Option<String>,
    /// The value in a pattern of file names, taken as it is. It may have placeholders such as `%t`.
    pub pattern: Option<String>,
    pub error: Option<String>,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct CheckRule {
    #[serde(rename = "in", default)]
    pub subject: RuleSubject,
    #[serde(rename = "if")]
    pub when: Option<LineRegex>,
    pub unless: Option<LineRegex>,
    /// The name of a value. A match of `when` does not count if its first group divides that value.
    pub unless_divides: Option<String>,
    pub error: Option<String>,
    pub warning: Option<String>,
}

/// A list of the things of one kind that are known to continue at a restart.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct KnownRule {
    /// The words before a name in the warning, such as `fix`.
    pub what: String,
    #[serde(rename = "in", default)]
    pub subject: RuleSubject,
    /// If it is set, `find` searches only the first group of each of its matches.
    within: Option<LineRegex>,
    find: LineRegex,
    /// The known names, with white space between them.
    names: String,
}

impl KnownRule {
    pub(crate) fn knows(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        self.names.to_ascii_lowercase().split_whitespace().any(|known| match known.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == known,
        })
    }

    /// The names in a text that are not in the list, in their order.
    pub(crate) fn unknown_names<'a>(&self, text: &'a str) -> Vec<&'a str> {
        let places = match &self.within {
            Some(within) => first_groups(&within.0, text),
            None => vec![text],
        };
        let mut names = Vec::new();
        for place in places {
            names.extend(first_groups(&self.find.0, place));
        }
        names.retain(|name| !self.knows(name));
        names
    }
}

/// The first group of each match that has one. An expression skips comments by matching them without that group.
fn first_groups<'a>(regex: &Regex, text: &'a str) -> Vec<&'a str> {
    regex.captures_iter(text).filter_map(|found| Some(found.get(1)?.as_str())).collect()
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct EditRule {
    #[serde(rename = "in", default)]
    pub subject: RuleSubject,
    pub find: LineRegex,
    pub replace: String,
    /// The `what` of a list. A match stays as it is if that list has its first group.
    pub unless_known: Option<String>,
    /// Whether the rule is applied again to its own result.
    #[serde(default)]
    pub repeat: bool,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct Recipe {
    pub(super) checkpoint_files: Vec<String>,
    pub(super) checkpoint_done: Option<String>,
    pub(super) restart_with: Option<String>,
    pub(super) save_by: Option<String>,
    pub(super) request_file: Option<String>,
    #[serde(default)]
    pub(super) removes_request_file: bool,
    #[serde(default)]
    pub(super) saved_by_exit: bool,
    pub(super) interval: Option<u32>,
    pub(super) include: Option<LineRegex>,
    pub(super) continuation: Option<LineRegex>,
    #[serde(default)]
    pub(super) value: Vec<ValueRule>,
    #[serde(default)]
    pub(super) check: Vec<CheckRule>,
    #[serde(default)]
    pub(super) known: Vec<KnownRule>,
    #[serde(default)]
    pub(super) edit: Vec<EditRule>,
}

#[derive(thiserror::Error, Debug)]
#[error("{line}: {}", dc_sys::files::escaped(message))]
pub(crate) struct RecipeSyntaxError {
    pub line: usize,
    message: String,
}

impl Recipe {
    pub(crate) fn parse(text: &str) -> Result<Self, RecipeSyntaxError> {
        toml::from_str(text).map_err(|error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let line = before.matches('\n').count() + 1;
            RecipeSyntaxError { line, message: error.message().trim().replace('\n', "; ") }
        })
    }

    pub(super) fn has_value(&self, name: &str) -> bool {
        self.value.iter().any(|rule| rule.name == name)
    }
}
