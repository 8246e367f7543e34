//! The options for a program that writes restart files of its own. dcrun and dcbatch share them.

use dc_model::job::{RestartFileOptions, SaveMethod};
use dc_starter::restart_files::FileGlob;
use nix::libc::{SIGKILL, SIGSTOP};
use thiserror::Error;

#[derive(clap::Args, Clone, PartialEq, Eq, Default, Debug)]
pub struct RestartFileArgs {
    /// Take the program's own restart files as checkpoints; may be repeated
    #[arg(long, value_name = "PATTERN", help_heading = "Failures")]
    pub checkpoint_files: Vec<String>,

    /// The file that the program writes last in each save
    #[arg(long, value_name = "PATTERN", help_heading = "Failures")]
    pub(crate) checkpoint_done: Option<String>,

    /// The shell command that goes on from {checkpoint} [default: the same command]
    #[arg(long, value_name = "COMMAND", help_heading = "Failures")]
    pub(crate) restart_with: Option<String>,

    /// How to make the program write its restart files
    #[arg(long, value_name = "SIGNAL|COMMAND", help_heading = "Failures")]
    pub(crate) save_by: Option<String>,

    /// Kill and restart the job at its first checkpoint, and report how that went
    #[arg(long, help_heading = "Failures")]
    pub(crate) test_restart: bool,
}

/// What is wrong with [`RestartFileArgs`].
#[derive(Debug, Error)]
pub enum RestartFileOptionError {
    #[error("{option} needs --checkpoint-files")]
    NoFiles { option: &'static str },
    #[error("{option} {}: {why}", .pattern.escape_debug())]
    Pattern { option: &'static str, pattern: String, why: String },
    #[error("--restart-with: the command is empty")]
    EmptyCommand,
    #[error("--save-by {}: wanted a signal that a program can catch, or a command", .0.escape_debug())]
    SaveMethod(String),
    #[error(
        "--checkpoint-files {}: several independent tasks would share these files; put {placeholder} into the name",
        .pattern.escape_debug()
    )]
    SharedFiles { pattern: String, placeholder: &'static str },
}

impl RestartFileArgs {
    pub fn has_save_method(&self) -> bool {
        self.save_by.is_some()
    }

    /// The first of these options that is set.
    pub fn first_given(&self) -> Option<&'static str> {
        let all = [
            ("--checkpoint-files", !self.checkpoint_files.is_empty()),
            ("--checkpoint-done", self.checkpoint_done.is_some()),
            ("--test-restart", self.test_restart),
            ("--restart-with", self.restart_with.is_some()),
            ("--save-by", self.save_by.is_some()),
        ];
        let (name, _) = all.into_iter().find(|(_, is_given)| *is_given)?;
        Some(name)
    }

    /// Checks the options, which override those of a recipe.
    pub fn resolve(
        &self,
        recipe: RestartFileOptions,
    ) -> Result<Option<Box<RestartFileOptions>>, RestartFileOptionError> {
        let mut options = recipe;
        if !self.checkpoint_files.is_empty() {
            options.patterns.clone_from(&self.checkpoint_files);
        }
        if options.patterns.is_empty() {
            return match self.first_given() {
                Some(option) => Err(RestartFileOptionError::NoFiles { option }),
                None => Ok(None),
            };
        }
        for pattern in &options.patterns {
            check_pattern("--checkpoint-files", pattern)?;
        }
        options.done_pattern = self.checkpoint_done.clone().or(options.done_pattern);
        if let Some(pattern) = &options.done_pattern {
            check_pattern("--checkpoint-done", pattern)?;
        }
        options.tests_restart = self.test_restart;
        if let Some(command) = &self.restart_with
            && command.trim().is_empty()
        {
            return Err(RestartFileOptionError::EmptyCommand);
        }
        options.restart_command = self.restart_with.clone().or(options.restart_command);
        options.save_by = self.save_by.as_deref().map(parse_save_method).transpose()?.or(options.save_by);
        Ok(Some(Box::new(options)))
    }
}

fn check_pattern(option: &'static str, pattern: &str) -> Result<(), RestartFileOptionError> {
    FileGlob::check(pattern).map_err(|why| RestartFileOptionError::Pattern {
        option,
        pattern: pattern.to_owned(),
        why: why.to_string(),
    })
}

/// Parses a signal's name or number; any other text is a command.
pub(crate) fn parse_save_method(given: &str) -> Result<SaveMethod, RestartFileOptionError> {
    let is_misspelt = given.starts_with("SIG")
        || given.trim().bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase());
    match dc_client::signal::parse_signal(given) {
        Some(signal) if ![SIGKILL, SIGSTOP].contains(&signal.into()) => Ok(SaveMethod::Signal(signal)),
        None if !is_misspelt => Ok(SaveMethod::Command(given.to_owned())),
        _ => Err(RestartFileOptionError::SaveMethod(given.to_owned())),
    }
}

/// Refuses patterns with which independent subtasks or tasks of an array would take each other's files.
pub fn check_files_are_apart(
    options: &RestartFileOptions,
    placeholder: &'static str,
) -> Result<(), RestartFileOptionError> {
    match options.patterns.iter().find(|pattern| !FileGlob::is_per_subtask(pattern)) {
        Some(pattern) => Err(RestartFileOptionError::SharedFiles { pattern: pattern.clone(), placeholder }),
        None => Ok(()),
    }
}
