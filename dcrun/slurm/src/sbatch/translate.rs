//! Translates the option values that mean something different to sbatch than to dcbatch.

use super::bad_option_error;
use dc_cli::CliError;
use dc_model::syntax::pattern::PAD_WIDTH_MAX;
use dc_model::syntax::timespec::TimeLimit;
use dcrun_commands::batch::options::BatchOptions;
use dcrun_commands::batch::shape::parse_node_count_range;
use dcrun_commands::filter;
use std::collections::BTreeSet;

/// The value that Slurm substitutes for `%a` outside an array.
const NO_ARRAY_INDEX: u32 = u32::MAX - 1;

/// Rewrites sbatch's option values for dcbatch. May return a warning.
pub(crate) fn translate_sbatch_options(
    options: &mut BatchOptions,
    script: &str,
) -> Result<Option<String>, CliError> {
    options.is_slurm = true;
    let BatchOptions { queue, account, dependency, array, gres, nodelist, exclude, policy, .. } = options;
    let of_policy = [&mut policy.constraint, &mut policy.qos, &mut policy.reservation, &mut policy.licenses];
    for given in [queue, account, dependency, array, gres, nodelist, exclude].into_iter().chain(of_policy) {
        given.take_if(|text| text.is_empty());
    }
    options.dependency.take_if(|given| given == "0");
    if options.time.as_deref().is_some_and(|given| given.parse::<TimeLimit>().is_err()) {
        return Err(bad_option_error("Invalid --time specification"));
    }
    let is_array = options.array.is_some();
    options
        .output
        .get_or_insert_with(|| if is_array { "slurm-%A_%a.out" } else { "slurm-%j.out" }.to_owned());
    let name = options.job_name.as_deref().unwrap_or(script);
    for given in [&mut options.output, &mut options.error, &mut options.input].into_iter().flatten() {
        *given = translate_file_pattern(given, name, is_array);
    }
    if is_array {
        let files = &mut options.restart_files;
        for pattern in &mut files.checkpoint_files {
            let parts: Vec<String> = pattern.split("%%").map(|part| part.replace("%j", "%i")).collect();
            *pattern = parts.join("%%");
        }
    }
    translate_node_count(options)
}

/// Lowers `-N` to the number of tasks: in Slurm every node needs one.
fn translate_node_count(options: &mut BatchOptions) -> Result<Option<String>, CliError> {
    let named = BTreeSet::from_iter(filter::expand_hosts(&options.nodelist)?).len() as u32;
    let (min, max) = match &options.nodes {
        Some(range) => parse_node_count_range(range)?,
        None => (1, u32::MAX),
    };
    let least = min.max(named.min(max));
    let tasks = options.ntasks.as_ref().and_then(|given| given.parse().ok());
    Ok(tasks.filter(|tasks| (1..least).contains(tasks)).map(|tasks| {
        options.nodes = Some(tasks.to_string());
        format!("can't run {tasks} processes on {least} nodes, setting nnodes to {tasks}")
    }))
}

/// Translates a Slurm file name pattern for a script into dc's syntax.
fn translate_file_pattern(given: &str, name: &str, is_array: bool) -> String {
    let literal = |text: &str| text.replace('%', "%%");
    if given.eq_ignore_ascii_case("none") {
        return "/dev/null".to_owned();
    }
    if given.contains('\\') {
        return literal(&given.replace('\\', ""));
    }
    let mut out = String::new();
    let mut rest = given;
    while let Some((text, after)) = rest.split_once('%') {
        let (digits, after) = after.split_at(after.bytes().take_while(u8::is_ascii_digit).count());
        let width = digits.parse::<usize>().unwrap_or(0).min(PAD_WIDTH_MAX);
        let filled = match after.chars().next() {
            Some('%') => Some("%%".to_owned()),
            Some('j' | 'J') => Some(format!("%{digits}{}", if is_array { 'i' } else { 'j' })),
            Some('a') if !is_array => Some(NO_ARRAY_INDEX.to_string()),
            Some('t' | 'n') => Some(format!("{:0width$}", 0)),
            Some('s') => Some("batch".to_owned()),
            // dc's own `%x` follows a renaming, and does not turn slashes in the name into directories.
            Some('x') => Some(literal(name)),
            Some(letter @ ('A' | 'a' | 'N' | 'u')) => Some(format!("%{digits}{letter}")),
            _ => None,
        };
        rest = if filled.is_some() { &after[1..] } else { after };
        out.extend([text, &filled.unwrap_or_else(|| format!("%%{digits}"))]);
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use dcrun_commands::batch::DcbatchCli;

    #[test]
    fn slurm_file_patterns_are_translated() {
        let all = "%j.%J.%A.%a.%s.%2t.%n.%q.%T.%N.%4j.%x.%%j.%é%";
        assert_eq!(
            translate_file_pattern(all, "a", false),
            "%j.%j.%A.4294967294.batch.00.0.%%q.%%T.%N.%4j.a.%%j.%%é%%"
        );
        assert_eq!(translate_file_pattern("%x/%J-%A_%3a", "a/5%", true), "a/5%%/%i-%A_%3a");
        assert_eq!(
            [translate_file_pattern("r\\%j", "a", false), translate_file_pattern("none", "a", false)],
            ["r%%j", "/dev/null"]
        );
    }

    #[test]
    fn every_node_needs_a_task() {
        let nodes = |line: &str| {
            let words = std::iter::once("dcbatch").chain(line.split(' '));
            let mut options = DcbatchCli::try_parse_from(words).unwrap().options;
            translate_sbatch_options(&mut options, "job").ok().and(options.nodes)
        };
        let lines = ["-w a,b -n 1", "-N 3 -n 2", "-w a,b -N 1"];
        assert_eq!(lines.map(|line| nodes(line).unwrap()), ["1", "2", "1"]);
        assert_eq!([nodes("-w a"), nodes("-n 2")], [None, None]);
    }
}
