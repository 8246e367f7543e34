//! Recipes: data files that derive the options for restart files from a program's command line and input.
//! dc-recipes(7) has the format.

mod format;
pub mod frames;
pub(crate) mod load;
mod run;
#[cfg(test)]
mod tests;

pub(crate) use format::{Recipe, RecipeSyntaxError};

use dc_model::job::RestartFileOptions;
use dc_sys::files::escaped;
use std::io;

pub(crate) const BUILT_IN_RECIPES: [(&str, &str); 5] = [
    ("gromacs", include_str!("../../../recipes/gromacs.toml")),
    ("lammps", include_str!("../../../recipes/lammps.toml")),
    ("openfoam", include_str!("../../../recipes/openfoam.toml")),
    ("qe", include_str!("../../../recipes/qe.toml")),
    ("transformers", include_str!("../../../recipes/transformers.toml")),
];
/// The rewritten input travels in the job's record.
pub(crate) const INPUT_BYTES_MAX: usize = 256 << 10;
const INCLUDES_MAX: usize = 100;

/// A run to which a recipe is applied.
#[derive(Default, Debug)]
pub(crate) struct RecipeSubjects {
    /// The first word of the command.
    pub program: String,
    /// Each argument or variable, followed by a line end.
    pub command: String,
    pub environment: String,
    /// Whether the user has named the restart files.
    pub has_patterns: bool,
    /// Whether the user has named their marker.
    pub has_marker: bool,
    /// The path of this executable.
    pub dcrun: String,
}

/// What a recipe makes of a run that it can restart.
#[derive(Debug)]
pub(crate) struct RecipeOutcome {
    pub options: RestartFileOptions,
    /// The words of the input that may name files which the program reads.
    pub read_names: Vec<String>,
    /// Why a restart may give a wrong result.
    pub doubts: Vec<String>,
    pub warnings: Vec<String>,
}

/// Why a recipe cannot restart a run.
#[derive(thiserror::Error, Debug)]
pub(crate) enum RecipeRefusal {
    /// The text is the `error` of a rule.
    #[error("{0}")]
    ByRule(String),
    #[error("it finds no {name}")]
    NoValue { name: String },
    #[error("its {name} has a {{; choose another")]
    BraceInPattern { name: String },
    #[error("{}: {source}", escaped(file))]
    UnreadableInput { file: String, source: io::Error },
    #[error("the input has more than {} KiB or {INCLUDES_MAX} included files", INPUT_BYTES_MAX >> 10)]
    InputTooLarge,
    /// The text is the complaint about `save_by`.
    #[error("{0}")]
    BadSaveMethod(String),
}

impl Recipe {
    /// Derives the options of a run. `read` returns the text of a file that the program reads.
    pub(crate) fn apply(
        &self,
        subjects: &RecipeSubjects,
        read: &dyn Fn(&str) -> io::Result<String>,
    ) -> Result<RecipeOutcome, RecipeRefusal> {
        run::RecipeRun::new(self, subjects, read)?.outcome()
    }
}
