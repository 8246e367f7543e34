//! Recipes: data files that derive the options for restart files from a program's command line and input.
//! dc-restart-files(7) has the format.

use crate::run::cli::restart_files::parse_save_method;
use dc_model::job::RestartFileOptions;
use dc_model::syntax::shell;
use regex_lite::{Regex, RegexBuilder};
use serde::Deserialize;

pub const BUILT_IN_RECIPES: [(&str, &str); 3] = [
    ("gromacs", include_str!("../../recipes/gromacs.toml")),
    ("lammps", include_str!("../../recipes/lammps.toml")),
    ("qe", include_str!("../../recipes/qe.toml")),
];
/// The value that names the program's input.
const INPUT_FILE_VALUE: &str = "input_file";
/// The value that names the data from which the program begins.
const DATA_FILE_VALUE: &str = "data_file";
/// The rewritten input travels in the job's record.
pub const INPUT_BYTES_MAX: usize = 256 << 10;
const INCLUDES_MAX: usize = 100;

/// A regular expression in which `^` and `$` match at each line.
#[derive(Deserialize, Debug)]
#[serde(try_from = "String")]
struct LineRegex(Regex);

impl TryFrom<String> for LineRegex {
    type Error = regex_lite::Error;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        RegexBuilder::new(&text).multi_line(true).build().map(Self)
    }
}

/// The text that a rule reads.
#[derive(Deserialize, Clone, Copy, PartialEq, Eq, Default, Debug)]
#[serde(rename_all = "lowercase")]
enum RuleSubject {
    #[default]
    Input,
    /// The program's arguments, one on each line.
    Command,
    Environment,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct ValueRule {
    name: String,
    #[serde(rename = "in", default)]
    subject: RuleSubject,
    find: Option<LineRegex>,
    text: Option<String>,
    error: Option<String>,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct CheckRule {
    #[serde(rename = "in", default)]
    subject: RuleSubject,
    #[serde(rename = "if")]
    when: Option<LineRegex>,
    unless: Option<LineRegex>,
    error: Option<String>,
    warning: Option<String>,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct EditRule {
    #[serde(rename = "in", default)]
    subject: RuleSubject,
    find: LineRegex,
    replace: String,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct Recipe {
    checkpoint_files: Vec<String>,
    restart_with: Option<String>,
    save_by: Option<String>,
    request_file: Option<String>,
    #[serde(default)]
    removes_request_file: bool,
    #[serde(default)]
    saved_by_exit: bool,
    interval: Option<u32>,
    include: Option<LineRegex>,
    continuation: Option<LineRegex>,
    #[serde(default)]
    value: Vec<ValueRule>,
    #[serde(default)]
    check: Vec<CheckRule>,
    #[serde(default)]
    edit: Vec<EditRule>,
}

/// A run to which a recipe is applied.
#[derive(Default, Debug)]
pub struct RecipeSubjects {
    /// Each argument or variable, followed by a line end.
    pub command: String,
    pub environment: String,
    /// Whether the user has named the restart files.
    pub has_patterns: bool,
}

impl Recipe {
    /// The error is a line number and a message.
    pub fn parse(text: &str) -> Result<Self, (usize, String)> {
        toml::from_str(text).map_err(|error: toml::de::Error| {
            let before = error.span().and_then(|at| text.get(..at.start)).unwrap_or_default();
            (before.matches('\n').count() + 1, error.message().trim().replace('\n', "; "))
        })
    }

    /// Returns the options for a run, and warnings about it. The error says why the run cannot be restarted.
    pub fn apply(
        &self,
        subjects: &RecipeSubjects,
        read: &dyn Fn(&str) -> Result<String, String>,
    ) -> Result<(RestartFileOptions, Vec<String>), String> {
        let mut run = RecipeRun { recipe: self, subjects, input: String::new() };
        let has_input = self.value.iter().any(|it| it.name == INPUT_FILE_VALUE);
        if has_input {
            run.input = self.read_input(&run.value(INPUT_FILE_VALUE)?, read)?;
        }
        let mut warnings = Vec::new();
        for CheckRule { subject, when, unless, error, warning } in &self.check {
            let finds = |regex: &LineRegex| regex.0.is_match(run.text(*subject));
            if when.as_ref().is_none_or(finds) && !unless.as_ref().is_some_and(finds) {
                error.clone().map_or(Ok(()), Err)?;
                warnings.extend(warning.clone());
            }
        }
        let in_shell =
            |text: &Option<String>| text.as_ref().map(|it| run.fill(it, shell::quoted::<str>)).transpose();
        let mut restart_command = in_shell(&self.restart_with)?;
        let arguments = run.edited(RuleSubject::Command)?;
        if arguments != subjects.command {
            let words: String = arguments.lines().map(|word| format!(" {}", shell::quoted(word))).collect();
            restart_command = restart_command
                .map(|it| it.replace(dc_model::job::COMMAND_PLACEHOLDER, &format!("\"$1\"{words}")));
        }
        let patterns = self.checkpoint_files.iter().filter(|_| !subjects.has_patterns);
        let options = RestartFileOptions {
            patterns: patterns.map(|it| run.fill_pattern(it)).collect::<Result<_, _>>()?,
            restart_command,
            restart_input: has_input.then(|| run.edited(RuleSubject::Input)).transpose()?,
            data_file: run.value(DATA_FILE_VALUE).ok(),
            save_by: in_shell(&self.save_by)?.as_deref().map(parse_save_method).transpose()?,
            request_file: self.request_file.as_ref().map(|it| run.fill(it, str::to_owned)).transpose()?,
            removes_request_file: self.removes_request_file,
            is_saved_by_exit: self.saved_by_exit,
            interval_s: self.interval,
            ..RestartFileOptions::default()
        };
        Ok((options, warnings))
    }

    /// Reads an input, with its continued lines joined and its included files in their places.
    fn read_input(
        &self,
        file: &str,
        read: &dyn Fn(&str) -> Result<String, String>,
    ) -> Result<String, String> {
        let joined = |file: &str| {
            let text = read(file)?.replace("\r\n", "\n");
            Ok::<_, String>(
                self.continuation
                    .as_ref()
                    .map_or(text.clone(), |it| it.0.replace_all(&text, " ").into_owned()),
            )
        };
        let mut text = joined(file)?;
        for _ in 0..INCLUDES_MAX {
            if text.len() > INPUT_BYTES_MAX {
                break;
            }
            let found = self.include.as_ref().and_then(|it| it.0.captures(&text));
            let Some((line, name)) =
                found.and_then(|it| Some((it.get(0)?.range(), it.get(1)?.as_str().to_owned())))
            else {
                return Ok(text);
            };
            text.replace_range(line, &joined(&name)?);
        }
        Err(format!("the input has more than {} KiB or {INCLUDES_MAX} included files", INPUT_BYTES_MAX >> 10))
    }
}

struct RecipeRun<'a> {
    recipe: &'a Recipe,
    subjects: &'a RecipeSubjects,
    input: String,
}

impl RecipeRun<'_> {
    fn text(&self, subject: RuleSubject) -> &str {
        match subject {
            RuleSubject::Input => &self.input,
            RuleSubject::Command => &self.subjects.command,
            RuleSubject::Environment => &self.subjects.environment,
        }
    }

    fn value(&self, name: &str) -> Result<String, String> {
        self.value_and_rule(name).map(|(value, _)| value)
    }

    /// The result of the first rule of this name that applies.
    fn value_and_rule(&self, name: &str) -> Result<(String, &ValueRule), String> {
        for rule in self.recipe.value.iter().filter(|it| it.name == name) {
            let mut value = rule.text.clone().unwrap_or_default();
            if let Some(regex) = &rule.find {
                let Some(found) = regex.0.captures(self.text(rule.subject)) else { continue };
                value.clear();
                found.expand(rule.text.as_deref().unwrap_or("$1"), &mut value);
            }
            return rule.error.clone().map_or(Ok((value, rule)), Err);
        }
        Err(format!("it finds no {name}"))
    }

    /// Replaces each `{NAME}` of a value by what `escape` makes of it.
    fn fill(&self, template: &str, escape: impl Fn(&str) -> String) -> Result<String, String> {
        self.fill_by(template, |name| Ok(escape(&self.value(name)?)))
    }

    /// Fills in a pattern of file names. Only a rule's own `text` may have wildcards.
    fn fill_pattern(&self, template: &str) -> Result<String, String> {
        self.fill_by(template, |name| {
            let (value, rule) = self.value_and_rule(name)?;
            let piece = |it: char| match it {
                '%' => Ok("%%".to_owned()),
                '*' | '?' | '[' if rule.text.is_none() => Ok(format!("[{it}]")),
                '{' if rule.text.is_none() => Err(format!("its {name} has a {{; choose another")),
                _ => Ok(it.to_string()),
            };
            value.chars().map(piece).collect()
        })
    }

    fn fill_by(
        &self,
        template: &str,
        text_of: impl Fn(&str) -> Result<String, String>,
    ) -> Result<String, String> {
        let mut pieces = template.split('{');
        let mut filled = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            match piece
                .split_once('}')
                .filter(|(name, _)| self.recipe.value.iter().any(|it| it.name == *name))
            {
                Some((name, rest)) => filled += &(text_of(name)? + rest),
                None => filled.extend(["{", piece]),
            }
        }
        Ok(filled)
    }

    fn edited(&self, subject: RuleSubject) -> Result<String, String> {
        let mut rules = self.recipe.edit.iter().filter(|it| it.subject == subject);
        rules.try_fold(self.text(subject).to_owned(), |text, rule| {
            Ok(rule
                .find
                .0
                .replace_all(&text, self.fill(&rule.replace, |it| it.replace('$', "$$"))?)
                .into_owned())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies a built-in recipe to a command whose input is the file `in`.
    fn apply(name: &str, command: &str, input: &str) -> Result<RestartFileOptions, String> {
        let recipe = Recipe::parse(BUILT_IN_RECIPES.iter().find(|it| it.0 == name).unwrap().1).unwrap();
        let subjects =
            RecipeSubjects { command: command.replace(' ', "\n") + "\n", ..RecipeSubjects::default() };
        let read = |file: &str| {
            Ok(if file == "in" { input.replace("; ", "\n") } else { "restart 5 &\n inner".to_owned() })
        };
        recipe.apply(&subjects, &read).map(|(options, _)| options)
    }

    #[test]
    fn recipes_find_the_restart_files() {
        for (name, command, input, wanted) in [
            ("lammps", "-in in", "read_data d; restart 100 r # why", "r.[0-9]*"),
            ("lammps", "-i in", "read_data d; restart 0; restart 100 d/r*.bin", "d/r[0-9]*.bin"),
            ("lammps", "-in in", "read_data d; restart ${n} a b", "{a,b}"),
            ("lammps", "-in in", "read_data d; include more", "inner.[0-9]*"),
            ("lammps", "-in in", "read_data d; restart 100 \"r.*.rst\"", "r.[0-9]*.rst"),
            ("lammps", "-in in", "read_data d; restart 100 'a' \"b\" # c", "{a,b}"),
            (
                "lammps",
                "-in in",
                "read_data d; restart 9 r; fix 1 all nvt temp ${t} $(v_x) $(100*dt); run 9",
                "r.[0-9]*",
            ),
            ("lammps", "-in in", "read_data d; restart 9 r; fix h all halt 1 tlimit > 9; run 9", "r.[0-9]*"),
            ("qe", "-in in", "&control title='Si!', prefix='si', outdir='t'", "t/si.{save,"),
            ("qe", "-in in", "&control calculation='md' ! restart_mode='restart'", "./pwscf.{save,"),
            ("gromacs", "mdrun -deffnm a[1]", "", "a[[]1].cpt"),
            ("gromacs", "mdrun -s x", "", "state.cpt"),
            ("gromacs", "mdrun -deffnm 5%", "", "5%%.cpt"),
            ("gromacs", "mdrun -deffnm a -cpo b.cpt", "", "b.cpt"),
            ("qe", "-in in", "&CONTROL; ! prefix='no'; prefix = \"si\", outdir='./t/'", "./t/si.{save,"),
        ] {
            let found = apply(name, command, input).unwrap().patterns;
            assert!(found[0] == wanted || name == "qe" && found[0].starts_with(wanted), "{input}: {found:?}");
        }
    }

    #[test]
    fn recipes_say_what_they_cannot_restart() {
        for (name, command, input, wanted) in [
            ("lammps", "-in in", "read_data d; # restart 100 r; run 5", "writes no restart files"),
            ("lammps", "-var a b", "", "standard input"),
            ("lammps", "-in in", "read_data d; restart 9 ${name}", "has a variable"),
            ("lammps", "-in in", "read_data d; restart 9 r; run 9; reset_timestep 0", "steps would repeat"),
            ("lammps", "-in in", "read_restart old; restart 9 r; run 9", "first step is unknown"),
            ("lammps", "-in in", "read_data d; restart 9 \"my r\"", "has a space"),
            ("lammps", "-in in", "read_data d; shell cd sub; restart 9 r; run 9", "shell cd"),
            (
                "lammps",
                "-in in",
                "read_data d; restart 9 r; fix 1 all halt 1 v_t > 1; run 9; run 9",
                "fix halt",
            ),
            (
                "lammps",
                "-in in",
                "read_data d; restart 9 r; fix 1 all ave/time 1 1 1 v_t ave running; run 9",
                "averages",
            ),
            (
                "lammps",
                "-in in",
                "read_data d; restart 9 r; label a; run 9; if \"$(temp) < 1\" then \"jump SELF a\"",
                "$(temp)",
            ),
            (
                "lammps",
                "-in in",
                "read_data d; restart 9 r; variable t equal lx; variable l equal $t; run 9",
                "is copied",
            ),
            ("lammps", "-in in", "read_data d; restart 9 r; run $(100-step)", "computed from step"),
            ("qe", "-in in", "&control title='a!', disk_io='none'", "writes no restart files"),
            ("qe", "-in in", "&control calculation='vc-md'", "vc-md"),
            ("qe", "-in in", "&control calculation='md', restart_mode='restart'", "earlier job"),
            ("gromacs", "mdrun -nsteps 5", "", "-nsteps"),
            ("qe", "-in in", "&control disk_io='none'", "writes no restart files"),
        ] {
            assert!(apply(name, command, input).unwrap_err().contains(wanted), "{input}");
        }
    }

    #[test]
    fn a_restart_drops_the_users_own_checkpoint_option() {
        let command = apply("gromacs", "mdrun -cpi old.cpt -s a;b", "").unwrap().restart_command;
        assert_eq!(command.unwrap(), "exec \"$1\" mdrun -s 'a;b' -cpi {checkpoint}");
    }

    #[test]
    fn a_wrong_recipe_is_refused_with_its_line() {
        for text in ["checkpoint_files = []\nsave = 1", "checkpoint_files = []\ninclude = '('", "\n="] {
            assert_eq!(Recipe::parse(text).unwrap_err().0, 2, "{text}");
        }
    }
}
