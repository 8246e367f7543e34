//! Loads a job's recipe, and applies it to the job's command and input files.

use super::{
    BUILT_IN_RECIPES, INPUT_BYTES_MAX, Recipe, RecipeOutcome, RecipeRefusal, RecipeSubjects,
    RecipeSyntaxError,
};
use crate::process_env::ProcessEnv;
use crate::request::NewJobRequest;
use crate::reuse::file_fingerprint;
use dc_config::UserDirs;
use dc_model::job::RestartFileOptions;
use dc_sys::files::escaped;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::io::Read;
use std::path::{Path, PathBuf};

const RECIPE_DIR: &str = "recipes";

#[derive(thiserror::Error, Debug)]
pub(crate) enum RecipeLoadError {
    #[error(
        "no such recipe; dc has {}, and dc-recipes(7) tells how to add one",
        BUILT_IN_RECIPES.map(|(name, _)| name).join(", ")
    )]
    NoSuchRecipe,
    #[error("cannot read {}: {source}", escaped(file))]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("{}:{source}", escaped(file))]
    Syntax { file: PathBuf, source: RecipeSyntaxError },
}

/// What the job's recipe makes of its command and its input, or why it cannot restart them. `None` without a recipe.
pub(crate) fn recipe_options(
    job: &NewJobRequest,
    at: &ProcessEnv,
) -> Option<Result<RestartFileOptions, RecipeRefusal>> {
    let recipe = load_recipe(job.recipe.as_ref()?, at).ok()?;
    let cwd = at.cwd.join(job.chdir.as_deref().unwrap_or(Path::new("")));
    Some(apply_recipe(&recipe, job, &cwd, at).map(|outcome| outcome.options))
}

pub(crate) fn apply_recipe(
    recipe: &Recipe,
    job: &NewJobRequest,
    cwd: &Path,
    at: &ProcessEnv,
) -> Result<RecipeOutcome, RecipeRefusal> {
    let subjects = RecipeSubjects {
        program: job.kernel.iter().take(1).map(|word| word.display().to_string()).collect(),
        command: job.kernel.iter().skip(1).map(|word| format!("{}\n", word.display())).collect(),
        environment: at
            .vars
            .iter()
            .map(|(name, value)| format!("{}={}\n", name.display(), value.display()))
            .collect(),
        has_patterns: !job.restart_files.checkpoint_files.is_empty(),
        has_marker: job.restart_files.checkpoint_done.is_some(),
        dcrun: std::env::current_exe().unwrap_or_else(|_| "dcrun".into()).display().to_string(),
    };
    let inputs = RefCell::new(Vec::new());
    let mut outcome = recipe.apply(&subjects, &|file| {
        inputs.borrow_mut().push(file.to_owned());
        read_text(&cwd.join(file))
    })?;
    let names = BTreeSet::from_iter(outcome.read_names.drain(..).chain(inputs.take()));
    outcome.read_names.extend(names.into_iter().filter(|name| cwd.join(name).is_file()));
    let with_fingerprint = |name: String| Some(format!("{name} ({})", file_fingerprint(&cwd.join(&name))?));
    outcome.options.data_file = outcome.options.data_file.and_then(with_fingerprint);
    Ok(outcome)
}

/// Reads a regular file, up to just beyond the limit. A pipe would lose what the program needs.
fn read_text(path: &Path) -> io::Result<String> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(INPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    match bytes.contains(&0) {
        true => Err(io::Error::other("not a text")),
        false => Ok(String::from_utf8_lossy(&bytes).into_owned()),
    }
}

/// Loads a recipe by its path, or by its name: the user's, else the site's, else dc's.
pub(crate) fn load_recipe(name: &str, at: &ProcessEnv) -> Result<Recipe, RecipeLoadError> {
    let is_path = name.contains('/') || name.ends_with(".toml");
    let own = at
        .var("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .or(at.var("HOME").map(|home| Path::new(home).join(".config")));
    let site = dc_config::find_config_file(&UserDirs::from_environment()).ok().flatten();
    let directories = [
        own.map(|it| it.join("dc")),
        site.and_then(|it| Some(it.parent()?.to_owned())),
        Some("/etc/dc".into()),
    ];
    let mut named =
        directories.into_iter().flatten().map(|it| it.join(RECIPE_DIR).join(format!("{name}.toml")));
    let file = if is_path { Some(at.cwd.join(name)) } else { named.find(|it| it.exists()) };
    let text = match (&file, BUILT_IN_RECIPES.iter().find(|(known, _)| *known == name)) {
        (Some(file), _) => {
            read_text(file).map_err(|source| RecipeLoadError::Unreadable { file: file.clone(), source })?
        }
        (None, Some((_, text))) => (*text).to_owned(),
        (None, None) => return Err(RecipeLoadError::NoSuchRecipe),
    };
    Recipe::parse(&text).map_err(|source| RecipeLoadError::Syntax { file: file.unwrap_or_default(), source })
}
