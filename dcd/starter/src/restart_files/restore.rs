//! Puts a generation of restart files back before a restart, and builds the command that goes on from it.

use super::glob::{MatchedFile, UNFINISHED_SUFFIX};
use dc_model::job::{CHECKPOINT_PLACEHOLDER, COMMAND_PLACEHOLDER, INPUT_PLACEHOLDER};
use dc_sys::files::escaped;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Moves the files for which `is_unfinished` holds to hidden names, so that a program that searches for its newest
/// file does not find them. A matching directory moves as a whole if it has no other files. Returns a line for the user.
pub fn move_unfinished_aside(
    cwd: &Path,
    listing: &[MatchedFile],
    is_unfinished: impl Fn(&MatchedFile) -> bool,
) -> Result<Option<String>, String> {
    let staying: BTreeSet<_> = listing.iter().filter(|it| !is_unfinished(it)).map(|it| &it.matched).collect();
    let moving = listing.iter().filter(|it| is_unfinished(it));
    let moving: BTreeSet<_> =
        moving.map(|it| if staying.contains(&it.matched) { &it.path } else { &it.matched }).collect();
    for name in &moving {
        let path = cwd.join(name);
        let aside = path.with_file_name(format!(
            ".{}{UNFINISHED_SUFFIX}",
            path.file_name().unwrap_or_default().display()
        ));
        if path.is_dir() {
            let _ = fs::remove_dir_all(&aside); // The rename reports what is still in the way.
        }
        fs::rename(&path, &aside).map_err(|why| format!("cannot move {} aside: {why}", escaped(name)))?;
    }
    let more = if moving.len() > 1 { format!(" and {} more", moving.len() - 1) } else { String::new() };
    Ok(moving.first().map(|name| {
        format!("{}{more} may be unfinished: renamed to .NAME{UNFINISHED_SUFFIX}", escaped(name))
    }))
}

/// Fills in a restart command for `sh -c`, whose arguments are the command line of the first attempt.
pub fn shell_command(template: &str, checkpoint: &str, input: &str) -> String {
    let is_plain =
        checkpoint.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-+=./:,@%".contains(&byte));
    let quoted =
        if is_plain { checkpoint.to_owned() } else { format!("'{}'", checkpoint.replace('\'', r"'\''")) };
    template
        .replace(COMMAND_PLACEHOLDER, "\"$@\"")
        .replace(INPUT_PLACEHOLDER, input)
        .replace(CHECKPOINT_PLACEHOLDER, &quoted)
}
