//! The files that a command of `--save-by` creates, such as `STOP`. One that is left over would stop the program's next
//! run too, and that run would look like a success.

use super::aside::MovedFiles;
use std::fs;
use std::path::{Path, PathBuf};

/// A longer file has data, and is no request.
const REQUEST_BYTES_MAX: u64 = 256;

/// The files that a shell command touches or redirects output to. `variable` gives the values of the job's environment.
/// A name that only a shell could work out is left out.
pub fn created_files(command: &str, variable: &dyn Fn(&str) -> Option<String>) -> Vec<String> {
    let mut directory = PathBuf::new();
    let mut files = Vec::new();
    for simple_command in command.split([';', '&', '|', '\n']) {
        // `>>` and `2>` name logs.
        if simple_command.contains(">>") || simple_command.contains("2>") {
            continue;
        }
        let (arguments, output) = simple_command.rsplit_once('>').unwrap_or((simple_command, ""));
        let mut names: Vec<&str> = output.split_whitespace().take(1).collect();
        match arguments.split_whitespace().collect::<Vec<_>>()[..] {
            ["cd", name] => match expand_word(name, variable) {
                Some(name) => directory.push(name),
                None => break,
            },
            ["touch", ref touched @ ..] => names.extend(touched),
            _ => {}
        }
        for name in names.into_iter().filter_map(|name| expand_word(name, variable)) {
            files.push(directory.join(name).to_string_lossy().into_owned());
        }
    }
    files
}

/// Removes a word's quotes, and replaces its variables.
fn expand_word(word: &str, variable: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    let is_plain = |letter: char| letter.is_alphanumeric() || "_-+./${}\"'".contains(letter);
    let has_open_quote = word.matches(['"', '\'']).count() % 2 == 1;
    if !word.chars().all(is_plain) || word.starts_with('-') || has_open_quote {
        return None;
    }
    let mut parts = word.split('$');
    let mut expanded = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = match part.strip_prefix('{') {
            Some(inside) => inside.split_once('}')?,
            None => {
                let end = part.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
                part.split_at(end.unwrap_or(part.len()))
            }
        };
        expanded += &variable(name)?;
        expanded += rest;
    }
    Some(expanded.replace(['"', '\''], ""))
}

/// Removes those of the files that are empty, and moves short ones aside. Returns a line for the user if any has moved.
pub fn clear_stop_files(cwd: &Path, names: &[String]) -> Option<String> {
    let mut moves = MovedFiles::new(cwd);
    for name in names {
        let path = cwd.join(name);
        // The program may have removed the file, and one that cannot be removed is left to the user.
        match path.symlink_metadata() {
            Ok(file) if file.is_file() && file.len() == 0 => drop(fs::remove_file(path)),
            Ok(file) if file.is_file() && file.len() <= REQUEST_BYTES_MAX => {
                drop(moves.move_one(name.as_ref()))
            }
            _ => {}
        }
    }
    moves.notice()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn touch_and_redirections_name_stop_files() {
        let variable = |name: &str| if name == "RUN" { Some("/a".to_owned()) } else { None };
        for (command, files) in [
            ("touch STOP", "STOP"),
            ("echo 'LSTOP = .TRUE.' > STOPCAR", "STOPCAR"),
            ("date >\"si.EXIT\"", "si.EXIT"),
            ("cd d && touch a b; touch $RUN/x \"${RUN}_y\"", "d/a d/b /a/x /a_y"),
            ("echo x >>log; cp a b 2>errors; touch $OTHER *.stop 'a b'", ""),
            ("cd $OTHER; touch STOP", ""),
        ] {
            assert_eq!(created_files(command, &variable).join(" "), files, "{command}");
        }
    }
}
