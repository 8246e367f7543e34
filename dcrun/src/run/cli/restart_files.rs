//! The options for a program that writes restart files of its own. dcrun and dcbatch share them.

use dc_model::job::{RestartFileOptions, SaveMethod};
use dc_starter::restart_files::FileGlob;
use nix::libc::{SIGKILL, SIGSTOP};

pub const RESTART_FILES_NEED_UPGRADE: &str =
    "--checkpoint-files and --recipe need an upgraded scheduler and nodes";

#[derive(clap::Args, Clone, PartialEq, Eq, Default, Debug)]
pub struct RestartFileArgs {
    /// Take the program's own restart files as checkpoints; may be repeated
    #[arg(long, value_name = "PATTERN", help_heading = "Failures")]
    pub checkpoint_files: Vec<String>,

    /// The shell command that goes on from {checkpoint} [default: the same command]
    #[arg(long, value_name = "COMMAND", help_heading = "Failures")]
    pub restart_with: Option<String>,

    /// How to make the program write its restart files
    #[arg(long, value_name = "SIGNAL|COMMAND", help_heading = "Failures")]
    pub save_by: Option<String>,
}

impl RestartFileArgs {
    /// The first of these options that is set.
    pub fn first_given(&self) -> Option<&'static str> {
        let all = [
            ("--checkpoint-files", !self.checkpoint_files.is_empty()),
            ("--restart-with", self.restart_with.is_some()),
            ("--save-by", self.save_by.is_some()),
        ];
        all.into_iter().find_map(|(name, is_given)| is_given.then_some(name))
    }

    /// Checks the options, which override those of a recipe. The error is a one-line message.
    pub fn resolve(&self, recipe: RestartFileOptions) -> Result<Option<Box<RestartFileOptions>>, String> {
        let mut options = recipe;
        if !self.checkpoint_files.is_empty() {
            options.patterns.clone_from(&self.checkpoint_files);
        }
        if options.patterns.is_empty() {
            return self
                .first_given()
                .map_or(Ok(None), |name| Err(format!("{name} needs --checkpoint-files")));
        }
        for pattern in &options.patterns {
            FileGlob::check(pattern)
                .map_err(|why| format!("--checkpoint-files {}: {why}", pattern.escape_debug()))?;
        }
        if self.restart_with.as_ref().is_some_and(|it| it.trim().is_empty()) {
            return Err("--restart-with: the command is empty".to_owned());
        }
        options.restart_command = self.restart_with.clone().or(options.restart_command);
        options.save_by = self.save_by.as_deref().map(parse_save_method).transpose()?.or(options.save_by);
        Ok(Some(Box::new(options)))
    }
}

/// Parses a signal's name or number; any other text is a command.
pub fn parse_save_method(given: &str) -> Result<SaveMethod, String> {
    let is_misspelt = given.starts_with("SIG")
        || given.trim().bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase());
    match dc_client::signal::parse_signal(given) {
        Some(signal) if ![SIGKILL, SIGSTOP].contains(&signal.into()) => Ok(SaveMethod::Signal(signal)),
        None if !is_misspelt => Ok(SaveMethod::Command(given.to_owned())),
        _ => Err(format!(
            "--save-by {}: wanted a signal that a program can catch, or a command",
            given.escape_debug()
        )),
    }
}

/// Refuses patterns with which independent subtasks or tasks of an array would take each other's files.
pub fn check_files_are_apart(options: &RestartFileOptions, placeholder: &str) -> Result<(), String> {
    match options.patterns.iter().find(|pattern| !FileGlob::is_per_subtask(pattern)) {
        Some(pattern) => Err(format!(
            "--checkpoint-files {}: several independent tasks would share these files; put {placeholder} into the name",
            pattern.escape_debug()
        )),
        None => Ok(()),
    }
}
