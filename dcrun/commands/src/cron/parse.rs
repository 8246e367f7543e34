//! Parses a cron table: variables, option lines and entries. The scheduler validates the schedules.

use crate::batch::options;
use crate::batch::options::BatchOptions;
use crate::batch::script::split_shell_words;
use dc_model::cluster::cron::{CRON_ENTRIES_MAX, CronEntry, CronOverlap};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;

/// A parsed cron entry, with the script, options and variables from which its job is built.
#[derive(Debug)]
pub(crate) struct ParsedCronEntry {
    pub entry: CronEntry,
    pub script: Vec<u8>,
    pub options: BatchOptions,
    pub vars: Vec<(OsString, OsString)>,
}

/// The file name of a command's program, which all users see. If the command is not plain enough to be sure of that
/// word, it could be part of a variable's value.
fn default_job_name(command: &str) -> &str {
    let is_plain = |text: &str, signs: &str| text.chars().all(|c| c.is_alphanumeric() || signs.contains(c));
    for word in command.split_whitespace() {
        if word.contains('=') && is_plain(word, "=._+-/~:,@%") {
            continue;
        }
        let program = word.trim_end_matches(';');
        let name = program.rsplit('/').next().unwrap_or(program);
        if is_plain(program, "._+-/~${}") && is_plain(name, "._+-") && !name.is_empty() {
            return name;
        }
        break;
    }
    "cron"
}

#[derive(Default)]
struct CronTableParser {
    vars: BTreeMap<OsString, OsString>,
    zone: String,
    /// The option words for the next entry, and the number of their last line.
    options: Vec<String>,
    options_line: Option<u32>,
    overlap: CronOverlap,
    skips_missed: bool,
    lines: Vec<ParsedCronEntry>,
    ignored: Vec<String>,
}

/// Parses a cron table. Returns its entries, and the cron or scrontab settings in it that dc ignores. The error is a
/// one-line message.
pub(crate) fn parse_cron_table(
    text: &str,
    vars: BTreeMap<OsString, OsString>,
    zone: &str,
) -> Result<(Vec<ParsedCronEntry>, Vec<String>), String> {
    let mut parser = CronTableParser { vars, zone: zone.to_owned(), ..CronTableParser::default() };
    for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        parser.parse_line(number, line.trim()).map_err(|why| format!("line {number}: {why}"))?;
    }
    match parser.options_line {
        Some(number) => {
            Err(format!("line {number}: no entry follows these options: put them above their entry"))
        }
        None => Ok((parser.lines, parser.ignored)),
    }
}

fn split_first_word(text: &str) -> (&str, &str) {
    match text.split_once(char::is_whitespace) {
        Some((word, rest)) => (word, rest.trim_start()),
        None => (text, ""),
    }
}

fn parse_assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once('=').map(|(name, value)| (name.trim_end(), value.trim_start()))?;
    let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_name { Some((name, unquoted.unwrap_or(value))) } else { None }
}

impl CronTableParser {
    fn parse_line(&mut self, number: u32, line: &str) -> Result<(), String> {
        match (split_first_word(line), parse_assignment(line)) {
            ((mark @ ("#DC" | "#SCRON"), rest), _) => {
                self.options_line = Some(number);
                let words =
                    self.extract_cron_options(split_shell_words(rest).ok_or("a quote is not closed")?)?;
                let words = if mark == "#DC" {
                    words
                } else {
                    options::filter_sbatch_options(words, &mut self.ignored)?
                };
                let checked = options::parse(&words)?;
                if checked.begin.is_some() || checked.hold {
                    return Err("--begin and --hold do not apply to a recurring job".to_owned());
                }
                self.options.extend(words);
            }
            _ if line.is_empty() || line.starts_with('#') => {}
            (_, Some(("CRON_TZ", zone))) => zone.clone_into(&mut self.zone),
            (_, Some((name, value))) => {
                self.ignored.extend(
                    (name == "MAILTO" && !value.is_empty()).then(|| "MAILTO (use --notify)".to_owned()),
                );
                self.vars.insert(name.into(), value.into());
            }
            _ => self.parse_entry(number, line)?,
        }
        Ok(())
    }

    /// Consumes `--overlap` and `--catch-up`, and returns the remaining words for dcbatch's parser.
    fn extract_cron_options(&mut self, words: Vec<String>) -> Result<Vec<String>, String> {
        let mut words = words.into_iter();
        let mut others = Vec::new();
        while let Some(word) = words.next() {
            let (name, value) = match word.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (word.as_str(), None),
            };
            if !["--overlap", "--catch-up"].contains(&name) {
                others.push(word);
                continue;
            }
            match (name, value.or_else(|| words.next()).as_deref()) {
                ("--overlap", Some("skip")) => self.overlap = CronOverlap::Skip,
                ("--overlap", Some("queue")) => self.overlap = CronOverlap::Queue,
                ("--overlap", Some("replace")) => self.overlap = CronOverlap::Replace,
                ("--overlap", _) => return Err("--overlap takes skip, queue or replace".to_owned()),
                (_, Some(value @ ("once" | "none"))) => self.skips_missed = value == "none",
                _ => return Err("--catch-up takes once or none".to_owned()),
            }
        }
        Ok(others)
    }

    fn parse_entry(&mut self, number: u32, line: &str) -> Result<(), String> {
        if self.lines.len() == CRON_ENTRIES_MAX {
            return Err(format!("a table has at most {CRON_ENTRIES_MAX} entries"));
        }
        let count = match split_first_word(line).0 {
            "@every" => 2,
            word if word.starts_with('@') => 1,
            _ => 5,
        };
        let schedule = line.split_whitespace().take(count).collect::<Vec<_>>().join(" ");
        let command = (0..count).fold(line, |rest, _| split_first_word(rest).1).replace("\\%", "%");
        let program = split_first_word(&command).0;
        // A sixth field of the schedule would be run as the command.
        if program.bytes().all(|byte| b"0123456789*?/,-".contains(&byte)) {
            return Err("wanted five fields (minute hour day month weekday) and a command".to_owned());
        }
        let var =
            |name: &str| self.vars.get(OsStr::new(name)).map(|it| it.to_string_lossy()).unwrap_or_default();
        let mut options = options::parse(&std::mem::take(&mut self.options))?;
        let directory = Path::new(&*var("HOME")).join(options.chdir.unwrap_or_default());
        options.chdir = Some(directory.display().to_string());
        options.job_name.get_or_insert_with(|| default_job_name(&command).to_owned());
        let script = format!("#!{}\n{command}\n", var("SHELL")).into_bytes();
        let entry = CronEntry {
            line: number,
            schedule,
            zone: self.zone.clone(),
            command,
            overlap: std::mem::take(&mut self.overlap),
            catches_up: !std::mem::take(&mut self.skips_missed),
            ..CronEntry::default()
        };
        self.options_line = None;
        self.lines.push(ParsedCronEntry {
            entry,
            script,
            options,
            vars: self.vars.clone().into_iter().collect(),
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_never_named_after_a_value() {
        for command in ["./fetch key", "A=key B=a/key ~/bin/fetch", "${HOME}/fetch; b"] {
            assert_eq!(default_job_name(command), "fetch", "{command}");
        }
        for command in
            ["A='x key y' b", "A=$(cat key x) b", "A=x\\ key b", ">dir/key b", "A=key", "A=key;b key"]
        {
            assert_eq!(default_job_name(command), "cron", "{command}");
        }
    }

    #[test]
    fn options_apply_to_one_entry_and_variables_to_all_below() {
        let text = "HOME = \"/my home\"\r\nSHELL=/bin/bash\n#DC -n 4 --overlap=queue --catch-up none -D sub\n# text\n\
                    #SCRON --contiguous\n 30\t2 * *  1-5 ./bin/a x=$(date +\\%F)  b\rCRON_TZ=Asia/Tokyo\n@every 5m b";
        let (lines, ignored) = parse_cron_table(text, BTreeMap::new(), "UTC").unwrap();
        let [a, b] = &lines[..] else { panic!("{lines:?}") };
        let facts = |it: &CronEntry| {
            format!("{} {} {} {:?} {}", it.line, it.schedule, it.zone, it.overlap, it.catches_up)
        };
        assert_eq!(
            [&a.entry, &b.entry].map(facts),
            ["6 30 2 * * 1-5 UTC Queue false", "8 @every 5m Asia/Tokyo Skip true"]
        );
        assert_eq!(a.script, b"#!/bin/bash\n./bin/a x=$(date +%F)  b\n");
        let options = [&a.options.job_name, &a.options.chdir, &a.options.ntasks, &b.options.ntasks];
        assert_eq!(options.map(Option::as_deref), [Some("a"), Some("/my home/sub"), Some("4"), None]);
        assert_eq!((b.vars.len(), ignored), (2, vec!["--contiguous".to_owned()]));
    }
}
