//! The keys and rules of a recipe's file. Users have files of their own, so keys are only ever added.

use regex_lite::{Captures, Regex, RegexBuilder};
use serde::Deserialize;
use std::collections::BTreeSet;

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
    /// Whether the rule is skipped if the user has named a marker.
    #[serde(default)]
    pub unless_marker: bool,
    /// Whether the rule sees a number in the place of each variable that is constant.
    #[serde(default)]
    pub ignores_constants: bool,
    pub error: Option<String>,
    /// Why a restart may give a wrong result.
    pub doubt: Option<String>,
    pub warning: Option<String>,
}

/// How an input defines and uses variables.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct VariableSyntax {
    /// The groups are a name and its value.
    definition: LineRegex,
    /// The group that matches is a name.
    reference: LineRegex,
    /// Matches a value that is constant if the variables in it are.
    constant: LineRegex,
}

impl VariableSyntax {
    /// The text with a 1 for each reference to a constant.
    pub(super) fn without_constants(&self, text: &str) -> String {
        let mut changing = BTreeSet::new();
        loop {
            let count = changing.len();
            for found in self.definition.0.captures_iter(text) {
                let Some((name, value)) = found.get(1).zip(found.get(2)) else { continue };
                if !self.constant.0.is_match(&self.fill_in(value.as_str(), &changing)) {
                    changing.insert(name.as_str());
                }
            }
            if changing.len() == count {
                return self.fill_in(text, &changing);
            }
        }
    }

    fn fill_in(&self, text: &str, changing: &BTreeSet<&str>) -> String {
        let replace = |found: &Captures| match found.iter().skip(1).flatten().next() {
            Some(name) if !changing.contains(name.as_str()) => "1".to_owned(),
            _ => found[0].to_owned(),
        };
        self.reference.0.replace_all(text, replace).into_owned()
    }
}

/// A list of the things of one kind that are known to continue at a restart.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct KnownRule {
    /// The words before a name in the message, such as `fix`.
    pub what: String,
    #[serde(rename = "in", default)]
    pub subject: RuleSubject,
    /// If it is set, `find` searches only the first group of each of its matches.
    within: Option<LineRegex>,
    find: LineRegex,
    /// The known names, with white space between them.
    names: String,
    /// Finds the names that the input itself defines, which are known too.
    declared: Option<LineRegex>,
}

impl KnownRule {
    pub(crate) fn knows(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        self.names.to_ascii_lowercase().split_whitespace().any(|known| match known.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == known,
        })
    }

    /// The names in a text that are neither in the list nor declared in the input, in their order.
    pub(crate) fn unknown_names<'a>(&self, text: &'a str, input: &str) -> Vec<&'a str> {
        let places = match &self.within {
            Some(within) => first_groups(&within.0, text),
            None => vec![text],
        };
        let mut names = Vec::new();
        for place in places {
            names.extend(first_groups(&self.find.0, place));
        }
        let declared = match &self.declared {
            Some(declared) => first_groups(&declared.0, input),
            None => Vec::new(),
        };
        names.retain(|name| !self.knows(name) && !declared.contains(&name.trim_start_matches('-')));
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
    pub(super) reads: Option<LineRegex>,
    pub(super) continuation: Option<LineRegex>,
    pub(super) variables: Option<VariableSyntax>,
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
