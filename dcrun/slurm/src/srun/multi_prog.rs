//! `--multi-prog`: turns a file with a program for each task into one shell script that every task runs.

use dc_model::job::Array;

/// Builds the shell script that runs each of `tasks` tasks' program from a `--multi-prog` file. The script's arguments
/// are appended to each program's. The error is a one-line message.
pub(crate) fn build_multi_prog_script(file: &str, tasks: u32) -> Result<String, String> {
    let (mut script, mut is_given) = ("case $SLURM_PROCID in\n".to_owned(), vec![false; tasks as usize]);
    for line in
        file.replace("\\\n", "").lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'))
    {
        let wrong = || format!("wanted tasks from 0 to {} and a program: {}", tasks - 1, line.escape_debug());
        let (list, command) = line.split_once(char::is_whitespace).ok_or_else(wrong)?;
        let named = if list == "*" { Array::from_indices((0..tasks).collect()) } else { Array::parse(list) };
        for (offset, task) in named.map_err(|_| wrong())?.indices().enumerate() {
            if !std::mem::replace(is_given.get_mut(task as usize).ok_or_else(wrong)?, true) {
                let command = command.replace("%t", &task.to_string()).replace("%o", &offset.to_string());
                script += &format!("{task}) exec {} \"$@\";;\n", quoted_words(&command).join(" "));
            }
        }
    }
    match is_given.iter().position(|is_given| !is_given) {
        Some(task) => Err(format!("no executable program specified for task {task}")),
        None => Ok(script + "esac"),
    }
}

/// Splits a command at spaces outside single quotes, and quotes each word for a shell.
fn quoted_words(command: &str) -> Vec<String> {
    let mut is_quoted = false;
    let separates = |c: char| {
        is_quoted ^= c == '\'';
        c.is_whitespace() && !is_quoted
    };
    command
        .split(separates)
        .filter(|it| !it.is_empty())
        .map(|word| format!("'{}'", word.replace('\'', "")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multi_prog_uses_first_matching_line_per_task() {
        let wanted = "case $SLURM_PROCID in\n1) exec 'a' '1/0' '$x y' \"$@\";;\n0) exec 'b' \"$@\";;\nesac";
        assert_eq!(build_multi_prog_script("# c\n1 a %t/%o '$x y'\n* b\n", 2).as_deref(), Ok(wanted));
        assert!(
            build_multi_prog_script("0 a", 2).unwrap_err().ends_with("task 1")
                && build_multi_prog_script("0-2 a", 2).is_err()
        );
    }
}
