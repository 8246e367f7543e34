//! Options about the ranks' streams: `-o`, `-e`, `-i`, `-u`, `--result`.

use super::{RequestError, parse_digits};
use crate::cli::DcrunArgs;
use dc_model::job::{MergeTarget, OriginalStdin, OutputTarget, StdinOption, StreamOptions};
use dc_model::syntax::pattern::FilePattern;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// The value of `-o`, `-e` or `-i` that means no file.
const NO_FILE_KEYWORD: &[u8] = b"none";
const DEV_NULL: &[u8] = b"/dev/null";

/// Parses the stream options.
///
/// # Errors
/// If a pattern or rank is invalid, or two options conflict.
pub(super) fn parse_stream_options(
    cli: &DcrunArgs,
    merges: &[MergeTarget],
) -> Result<StreamOptions, RequestError> {
    let stdout = cli.output.as_ref().map(|given| parse_output("-o", given)).transpose()?;
    let stderr = cli.error.as_ref().map(|given| parse_output("-e", given)).transpose()?;
    let result_stdout = cli.result.is_some();
    if result_stdout && stdout.is_some() {
        return Err(RequestError::ResultWithOutputFile);
    }
    if result_stdout && merges.iter().any(|merge| merge.kind.is_grid()) {
        return Err(RequestError::ResultWithGridMerge);
    }
    let stdin = cli.input.as_ref().map(parse_input_option).transpose()?.unwrap_or_default();
    let is_stdin = |file: &Option<PathBuf>| file.as_ref().is_some_and(|file| file == "-");
    let is_list = is_stdin(&cli.subtasks) || is_stdin(&cli.commands) || is_stdin(&cli.weights);
    let stdin = match stdin {
        StdinOption::Default if is_stdin(&cli.subtasks) => StdinOption::Nowhere,
        StdinOption::Own(_) if is_list => return Err(RequestError::InputIsList),
        stdin => stdin,
    };
    let mut streams = StreamOptions {
        // As in srun: both go into the one file.
        stderr: stderr.or_else(|| stdout.clone()),
        stdout,
        stdin,
        original_stdin: OriginalStdin::Nothing,
        unbuffered: cli.unbuffered,
        result_stdout,
    };
    super::use_own_streams(&mut streams, &cli.chdir.clone().unwrap_or_default())?;
    if is_list && streams.stdin == StdinOption::OwnForAll {
        return Err(RequestError::InputIsList);
    }
    Ok(streams)
}

fn parse_file_pattern(option: &'static str, given: &OsString) -> Result<Vec<u8>, RequestError> {
    let bad = |why| RequestError::Pattern { option, given: given.to_string_lossy().into_owned(), why };
    FilePattern::parse(given.as_bytes()).map_err(bad)?;
    Ok(given.as_bytes().to_vec())
}

fn parse_output(option: &'static str, given: &OsString) -> Result<OutputTarget, RequestError> {
    match given.as_bytes() {
        NO_FILE_KEYWORD | DEV_NULL => Ok(OutputTarget::Nowhere),
        _ => Ok(OutputTarget::File(parse_file_pattern(option, given)?)),
    }
}

fn parse_input_option(given: &OsString) -> Result<StdinOption, RequestError> {
    let number = given.to_str().and_then(parse_digits);
    match (given.as_bytes(), number) {
        (NO_FILE_KEYWORD | DEV_NULL, _) => Ok(StdinOption::Nowhere),
        (b"all", _) => Ok(StdinOption::OwnForAll),
        (_, Some(rank)) if rank < u64::from(super::COUNT_MAX) => Ok(StdinOption::Own(rank as u32)),
        (_, Some(_)) => Err(RequestError::InputRank { given: given.to_string_lossy().into_owned() }),
        _ => Ok(StdinOption::File(parse_file_pattern("-i", given)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn parse_line(line: &str) -> Result<StreamOptions, RequestError> {
        let words = std::iter::once("dcrun").chain(line.split_whitespace());
        parse_stream_options(&DcrunArgs::try_parse_from(words).unwrap(), &[])
    }

    fn file(name: &str) -> Option<OutputTarget> {
        Some(OutputTarget::File(name.into()))
    }

    #[test]
    fn stderr_follows_stdout_unless_given() {
        let both = |line| parse_line(line).map(|s| (s.stdout, s.stderr)).unwrap();
        assert_eq!(both("k"), (None, None));
        assert_eq!(both("-o o.%t k"), (file("o.%t"), file("o.%t")), "both into the one");
        assert_eq!(both("-o o -e e k"), (file("o"), file("e")));
        assert_eq!(both("-e e k"), (None, file("e")));
        assert_eq!(
            both("-o none -e /dev/null k"),
            (Some(OutputTarget::Nowhere), Some(OutputTarget::Nowhere))
        );
        assert!(matches!(parse_line("-o o.%q k"), Err(RequestError::Pattern { option: "-o", .. })));
        assert!(matches!(parse_line("-e e% k"), Err(RequestError::Pattern { option: "-e", .. })));
    }

    #[test]
    fn parse_input_option() {
        let of = |line| parse_line(line).map(|s| s.stdin);
        assert_eq!(of("k"), Ok(StdinOption::Default));
        assert_eq!(of("-i none k"), Ok(StdinOption::Nowhere));
        assert_eq!(of("-i0 k"), Ok(StdinOption::Own(0)));
        assert_eq!(of("-i all k"), Ok(StdinOption::OwnForAll));
        assert_eq!(of("-i ./12 k"), Ok(StdinOption::File(b"./12".to_vec())));
        assert_eq!(of("--input=in.%2T k"), Ok(StdinOption::File(b"in.%2T".to_vec())));
        assert!(matches!(of("-i 99999999999999999999 k"), Err(RequestError::InputRank { .. })));
        assert!(matches!(of("-i in.%z k"), Err(RequestError::Pattern { option: "-i", .. })));
    }

    #[test]
    fn result_stdout_conflicts_with_output_file() {
        assert!(parse_line("--result stdout -e e k").unwrap().result_stdout);
        assert_eq!(parse_line("--result stdout -o o k"), Err(RequestError::ResultWithOutputFile));
    }
}
