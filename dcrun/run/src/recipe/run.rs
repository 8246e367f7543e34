//! Applies the rules of a recipe to one run.

use super::format::{CheckRule, EditRule, Recipe, RuleSubject, ValueRule};
use super::{INCLUDES_MAX, INPUT_BYTES_MAX, RecipeOutcome, RecipeRefusal, RecipeSubjects};
use crate::cli::restart_files::parse_save_method;
use dc_model::job::{COMMAND_PLACEHOLDER, RestartFileOptions};
use dc_model::syntax::shell;
use regex_lite::Captures;
use std::io;

/// The value that names the program's input.
const INPUT_FILE_VALUE: &str = "input_file";
/// The value that names the data from which the program begins.
const DATA_FILE_VALUE: &str = "data_file";
/// In `restart_with`: the path of dcrun.
const DCRUN_PLACEHOLDER: &str = "{dcrun}";
/// An edit that is repeated stops after so many rounds, since its result may match for ever.
const EDIT_ROUNDS_MAX: usize = 100;
const EDITED_BYTES_MAX: usize = 16 * INPUT_BYTES_MAX;
/// A wrong file may have thousands of unknown words.
const NAMES_SHOWN_MAX: usize = 40;

pub(super) struct RecipeRun<'a> {
    recipe: &'a Recipe,
    subjects: &'a RecipeSubjects,
    input: Option<String>,
}

impl<'a> RecipeRun<'a> {
    pub(crate) fn new(
        recipe: &'a Recipe,
        subjects: &'a RecipeSubjects,
        read: &dyn Fn(&str) -> io::Result<String>,
    ) -> Result<Self, RecipeRefusal> {
        let mut run = Self { recipe, subjects, input: None };
        if recipe.has_value(INPUT_FILE_VALUE) {
            let file = run.value(INPUT_FILE_VALUE)?;
            if !file.is_empty() {
                run.input = Some(read_input(recipe, &file, read)?);
            }
        }
        Ok(run)
    }

    pub(crate) fn outcome(&self) -> Result<RecipeOutcome, RecipeRefusal> {
        let mut doubts = Vec::new();
        let mut warnings = Vec::new();
        for rule in &self.recipe.check {
            if !self.applies(rule) {
                continue;
            }
            if let Some(error) = &rule.error {
                return Err(RecipeRefusal::ByRule(error.clone()));
            }
            doubts.extend(rule.doubt.clone());
            warnings.extend(rule.warning.clone());
        }
        doubts.extend(self.doubt_of_unknown_names());
        Ok(RecipeOutcome { options: self.options()?, read_names: self.read_names(), doubts, warnings })
    }

    fn read_names(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.value(DATA_FILE_VALUE));
        for found in self.recipe.reads.iter().flat_map(|it| it.0.captures_iter(self.text(RuleSubject::Input)))
        {
            let words = first_group(&found).split_whitespace();
            names.extend(words.map(|word| word.trim_matches(['"', '\'']).to_owned()));
        }
        names
    }

    fn applies(&self, rule: &CheckRule) -> bool {
        if rule.unless_marker && self.subjects.has_marker {
            return false;
        }
        let whole_text = self.text(rule.subject);
        let syntax = self.recipe.variables.as_ref().filter(|_| rule.ignores_constants);
        let without_constants = syntax.map(|syntax| syntax.without_constants(whole_text));
        let text = without_constants.as_deref().unwrap_or(whole_text);
        if let Some(unless) = &rule.unless
            && unless.0.is_match(text)
        {
            return false;
        }
        let Some(when) = &rule.when else { return true };
        let Some(name) = &rule.unless_divides else { return when.0.is_match(text) };
        let multiple = self.value(name).unwrap_or_default();
        when.0.captures_iter(text).any(|found| !divides(first_group(&found), &multiple))
    }

    fn doubt_of_unknown_names(&self) -> Option<String> {
        let mut unknown = Vec::new();
        for rule in &self.recipe.known {
            for name in rule.unknown_names(self.text(rule.subject), self.text(RuleSubject::Input)) {
                let named = format!("{} {name}", rule.what);
                if !unknown.contains(&named) {
                    unknown.push(named);
                }
            }
        }
        if unknown.is_empty() {
            return None;
        }
        if unknown.len() > NAMES_SHOWN_MAX {
            let more = unknown.split_off(NAMES_SHOWN_MAX).len();
            unknown.push(format!("and {more} more"));
        }
        Some(format!("not known to continue at a restart, so results may differ: {}", unknown.join(", ")))
    }

    fn options(&self) -> Result<RestartFileOptions, RecipeRefusal> {
        let recipe = self.recipe;
        let mut options = RestartFileOptions {
            restart_command: self.restart_command()?,
            data_file: self.value(DATA_FILE_VALUE).ok(),
            removes_request_file: recipe.removes_request_file,
            is_saved_by_exit: recipe.saved_by_exit,
            interval_s: recipe.interval,
            ..RestartFileOptions::default()
        };
        if !self.subjects.has_patterns {
            for pattern in &recipe.checkpoint_files {
                options.patterns.push(self.fill_pattern(pattern)?);
            }
        }
        if let Some(pattern) = &recipe.checkpoint_done {
            options.done_pattern = Some(self.fill_pattern(pattern)?).filter(|pattern| !pattern.is_empty());
        }
        if self.input.is_some() {
            options.restart_input = Some(self.edited(RuleSubject::Input)?);
        }
        if let Some(template) = &recipe.save_by {
            let method = self.fill(template, shell::quoted::<str>)?;
            options.save_by = Some(
                parse_save_method(&method)
                    .map_err(|error| RecipeRefusal::BadSaveMethod(error.to_string()))?,
            );
        }
        if let Some(template) = &recipe.request_file {
            options.request_file = Some(self.fill(template, str::to_owned)?);
        }
        Ok(options)
    }

    fn restart_command(&self) -> Result<Option<String>, RecipeRefusal> {
        let Some(template) = &self.recipe.restart_with else { return Ok(None) };
        let mut command = self.fill(template, shell::quoted::<str>)?;
        command = command.replace(DCRUN_PLACEHOLDER, &shell::quoted(&self.subjects.dcrun));
        let arguments = self.edited(RuleSubject::Command)?;
        if arguments != self.subjects.command {
            let words: String = arguments.lines().map(|word| format!(" {}", shell::quoted(word))).collect();
            command = command.replace(COMMAND_PLACEHOLDER, &format!("\"$1\"{words}"));
        }
        Ok(Some(command))
    }

    fn text(&self, subject: RuleSubject) -> &str {
        match subject {
            RuleSubject::Input => self.input.as_deref().unwrap_or_default(),
            RuleSubject::Program => &self.subjects.program,
            RuleSubject::Command => &self.subjects.command,
            RuleSubject::Environment => &self.subjects.environment,
        }
    }

    fn value(&self, name: &str) -> Result<String, RecipeRefusal> {
        self.value_and_rule(name).map(|(value, _)| value)
    }

    /// The result of the first rule of this name that applies.
    fn value_and_rule(&self, name: &str) -> Result<(String, &ValueRule), RecipeRefusal> {
        for rule in self.recipe.value.iter().filter(|rule| rule.name == name) {
            let mut value = rule.text.clone().unwrap_or_default();
            if let Some(regex) = &rule.find {
                let Some(found) = regex.0.captures(self.text(rule.subject)) else { continue };
                value.clear();
                found.expand(rule.text.as_deref().unwrap_or("$1"), &mut value);
            }
            return match &rule.error {
                Some(error) => Err(RecipeRefusal::ByRule(error.clone())),
                None => Ok((value, rule)),
            };
        }
        Err(RecipeRefusal::NoValue { name: name.to_owned() })
    }

    /// Replaces each `{NAME}` of a value by what `escape` makes of it.
    fn fill(&self, template: &str, escape: impl Fn(&str) -> String) -> Result<String, RecipeRefusal> {
        self.fill_by(template, |name| Ok(escape(&self.value(name)?)))
    }

    /// Fills in a pattern of file names. Only a rule's own `text` may have wildcards.
    fn fill_pattern(&self, template: &str) -> Result<String, RecipeRefusal> {
        self.fill_by(template, |name| {
            let (value, rule) = self.value_and_rule(name)?;
            if let Some(pattern) = &rule.pattern {
                return Ok(pattern.clone());
            }
            let piece = |character: char| match character {
                '%' => Ok("%%".to_owned()),
                '*' | '?' | '[' if rule.text.is_none() => Ok(format!("[{character}]")),
                '{' if rule.text.is_none() => Err(RecipeRefusal::BraceInPattern { name: name.to_owned() }),
                _ => Ok(character.to_string()),
            };
            value.chars().map(piece).collect()
        })
    }

    fn fill_by(
        &self,
        template: &str,
        text_of: impl Fn(&str) -> Result<String, RecipeRefusal>,
    ) -> Result<String, RecipeRefusal> {
        let mut pieces = template.split('{');
        let mut filled = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            match piece.split_once('}') {
                Some((name, rest)) if self.recipe.has_value(name) => filled += &(text_of(name)? + rest),
                _ => filled.extend(["{", piece]),
            }
        }
        Ok(filled)
    }

    fn edited(&self, subject: RuleSubject) -> Result<String, RecipeRefusal> {
        let mut text = self.text(subject).to_owned();
        for rule in self.recipe.edit.iter().filter(|rule| rule.subject == subject) {
            let replacement = self.fill(&rule.replace, |value| value.replace('$', "$$"))?;
            let rounds = if rule.repeat { EDIT_ROUNDS_MAX } else { 1 };
            for _ in 0..rounds {
                let edited = self.edit_once(rule, &replacement, &text);
                if edited == text {
                    break;
                }
                text = edited;
                if rule.repeat && text.len() > EDITED_BYTES_MAX {
                    return Err(RecipeRefusal::InputTooLarge);
                }
            }
        }
        Ok(text)
    }

    fn edit_once(&self, rule: &EditRule, replacement: &str, text: &str) -> String {
        let list = self.recipe.known.iter().find(|list| Some(&list.what) == rule.unless_known.as_ref());
        let replace = |found: &Captures| {
            if let Some(list) = list
                && list.knows(first_group(found))
            {
                return found[0].to_owned();
            }
            let mut replaced = String::new();
            found.expand(replacement, &mut replaced);
            replaced
        };
        rule.find.0.replace_all(text, replace).into_owned()
    }
}

fn first_group<'a>(found: &Captures<'a>) -> &'a str {
    found.get(1).map(|group| group.as_str()).unwrap_or_default()
}

/// Whether one number is known to divide another. Either may be the name of a variable.
fn divides(divisor: &str, multiple: &str) -> bool {
    match (divisor.parse::<u64>(), multiple.parse::<u64>()) {
        (Ok(divisor), Ok(multiple)) => multiple.is_multiple_of(divisor),
        _ => divisor == multiple,
    }
}

/// Reads an input, with its continued lines joined and its included files in their places.
fn read_input(
    recipe: &Recipe,
    file: &str,
    read: &dyn Fn(&str) -> io::Result<String>,
) -> Result<String, RecipeRefusal> {
    let read_joined = |file: &str| {
        let text =
            read(file).map_err(|source| RecipeRefusal::UnreadableInput { file: file.to_owned(), source })?;
        let text = text.replace("\r\n", "\n");
        match &recipe.continuation {
            Some(continuation) => Ok(continuation.0.replace_all(&text, " ").into_owned()),
            None => Ok(text),
        }
    };
    let mut text = read_joined(file)?;
    for _ in 0..INCLUDES_MAX {
        if text.len() > INPUT_BYTES_MAX {
            break;
        }
        let found = recipe.include.as_ref().and_then(|include| include.0.captures(&text));
        let Some((line, name)) = found.and_then(|found| found.get(0).zip(found.get(1))) else {
            return Ok(text);
        };
        let included = read_joined(name.as_str())?;
        text.replace_range(line.range(), &included);
    }
    Err(RecipeRefusal::InputTooLarge)
}
