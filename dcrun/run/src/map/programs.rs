//! Finds the user's own programs in the shell commands of `--map`, so that nodes without them can get copies.

use std::ops::Range;
use std::path::PathBuf;

/// Programs whose first operand is a script. Their names may end with a version.
const INTERPRETERS: [&str; 11] =
    ["bash", "sh", "python", "pypy", "perl", "ruby", "Rscript", "julia", "node", "lua", "php"];
/// Words that stand before a command.
const PREFIXES: [&str; 8] = ["env", "exec", "time", "timeout", "nice", "{", "then", "do"];
/// Programs whose script follows `-f` or `-jar`.
const WITH_SCRIPT_OPTION: [&str; 6] = ["awk", "gawk", "mawk", "sed", "jq", "java"];

/// The words of each simple command in a line of the shell. A quoted text stays within its word.
fn simple_commands(line: &str) -> Vec<Vec<Range<usize>>> {
    let mut commands = Vec::new();
    let mut words = Vec::new();
    let mut start = 0;
    let mut quote = None;
    let mut is_escaped = false;
    for (at, byte) in line.bytes().chain(*b"\n").enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if quote != Some(b'\'') => is_escaped = true,
            _ if quote.is_some() => quote = quote.filter(|opened| *opened != byte),
            b'\'' | b'"' => quote = Some(byte),
            b' ' | b'\t' | b'\n' | b'|' | b'&' | b';' | b'(' | b')' => {
                if start < at {
                    words.push(start..at);
                }
                start = at + 1;
                if !matches!(byte, b' ' | b'\t') {
                    commands.push(std::mem::take(&mut words));
                }
            }
            _ => {}
        }
    }
    commands
}

/// The index of the word that names a command's own program or script.
fn program_index(words: &[&str]) -> Option<usize> {
    let is_value = |at: usize| at > 0 && ["timeout", "-W", "-X"].contains(&words[at - 1]);
    let is_prefix = |at: usize| words[at].contains('=') || PREFIXES.contains(&words[at]) || is_value(at);
    let first = (0..words.len()).find(|at| !is_prefix(*at))?;
    let name = words[first]
        .rsplit('/')
        .next()?
        .trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
    let mut later = first + 1..words.len();
    if INTERPRETERS.contains(&name) {
        let is_operand = |at: usize| !(words[at].starts_with('-') || name.starts_with("py") && is_value(at));
        return later.find(|at| is_operand(*at) || ["-c", "-e", "-m"].contains(&words[*at]));
    }
    if WITH_SCRIPT_OPTION.contains(&name) {
        return later.find(|at| ["-f", "-jar"].contains(&words[at - 1]));
    }
    if words[first].contains('/') { Some(first) } else { None }
}

/// Rewrites a line so that its programs are found by `dc_program` of stages.sh, and adds their files to `sent`. `locate`
/// gives the file of a name that is to be sent.
pub(super) fn use_copies(
    line: &str,
    locate: impl Fn(&str) -> Option<PathBuf>,
    sent: &mut Vec<PathBuf>,
) -> String {
    let mut rewritten = line.to_owned();
    // The lines of a here-document are no commands.
    let commands = simple_commands(line.split("<<").next().unwrap_or_default());
    for places in commands.iter().rev() {
        let words = Vec::from_iter(places.iter().map(|place| &line[place.clone()]));
        let Some(index) = program_index(&words) else { continue };
        let Some(file) = locate(words[index].trim_matches(['"', '\''])) else { continue };
        rewritten.replace_range(places[index].clone(), &format!("\"$(dc_program {})\"", words[index]));
        if !sent.contains(&file) {
            sent.push(file);
        }
    }
    rewritten
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_are_run_are_replaced() {
        for (line, wanted) in [
            ("./m ./m|A=1 ./m >./m", "<./m> ./m|A=1 <./m> >./m"),
            (
                "/usr/bin/python3.11 -u 'm' m; awk -F , -f m",
                "/usr/bin/python3.11 -u <'m'> m; awk -F , -f <m>",
            ),
            ("m; grep m | echo '; ./m' \\; ./m; python -m m; ./other", ""),
            ("timeout 5 ./m | python3 -W ignore m", "timeout 5 <./m> | python3 -W ignore <m>"),
            ("cat <<end\n./m\nend", ""),
        ] {
            let mut sent = Vec::new();
            let rewritten =
                use_copies(line, |name| ["m", "./m"].contains(&name).then(|| "m".into()), &mut sent);
            let marked = rewritten.replace("\"$(dc_program ", "<").replace(")\"", ">");
            assert_eq!(marked, if wanted.is_empty() { line } else { wanted });
            assert_eq!(sent.len(), usize::from(!wanted.is_empty()));
        }
    }
}
