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
    // The commands that are interrupted by a `$(` within double quotes.
    let mut outer = Vec::new();
    for (at, byte) in line.bytes().chain(*b"\n").enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if quote != Some(b'\'') => is_escaped = true,
            b'(' if quote == Some(b'"')
                && line[..at].ends_with('$')
                && !line[..at].ends_with("\\$")
                && !line[at..].starts_with("((") =>
            {
                outer.push((std::mem::take(&mut words), start));
                start = at + 1;
                quote = None;
            }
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
                if byte == b')'
                    && let Some(interrupted) = outer.pop()
                {
                    (words, start) = interrupted;
                    quote = Some(b'"');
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

/// The places of the words that name programs, each with the quote of the `sh -c` in whose line it stands.
fn program_places(line: &str) -> Vec<(Range<usize>, &str)> {
    let mut found = Vec::new();
    for places in simple_commands(line) {
        let words = Vec::from_iter(places.iter().map(|place| &line[place.clone()]));
        let Some(index) = program_index(&words) else { continue };
        found.push((places[index].clone(), ""));
        if let [shell, "-c", text, ..] = words[index.saturating_sub(1)..]
            && shell.ends_with("sh")
            && let Some((quote @ ("'" | "\""), rest)) = text.split_at_checked(1)
            && let Some(inner) = rest.strip_suffix(quote)
            && !inner.contains(quote)
            && !inner.contains("$(")
        {
            let offset = places[index + 1].start + 1;
            for (place, _) in program_places(inner).into_iter().filter(|(_, within)| within.is_empty()) {
                found.push((offset + place.start..offset + place.end, quote));
            }
        }
    }
    found.sort_by_key(|(place, _)| place.start);
    found
}

/// Rewrites a line so that its programs are found by `dc_program` of stages.sh, and adds their files to `sent`. `locate`
/// gives the file of a name that is to be sent.
pub(crate) fn use_copies(
    line: &str,
    locate: impl Fn(&str) -> Option<PathBuf>,
    sent: &mut Vec<PathBuf>,
) -> String {
    let mut rewritten = line.to_owned();
    // The lines of a here-document are no commands.
    for (place, quote) in program_places(line.split("<<").next().unwrap_or_default()).into_iter().rev() {
        let word = &line[place.clone()];
        let Some(file) = locate(word.trim_matches(['"', '\''])) else { continue };
        rewritten.replace_range(place, &format!("{quote}\"$(dc_program {word})\"{quote}"));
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
            ("echo \"$(./m | python m) ./m\" ./m; ./m", "echo \"$(<./m> | python <m>) ./m\" ./m; <./m>"),
            ("sh -c 'python m m'; python -c './m'", "sh -c 'python '<m>' m'; python -c './m'"),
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
