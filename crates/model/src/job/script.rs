//! How a batch script is stored in a job record. The job's kernel is a shell, whose code sets some variables, writes
//! the script into the job's directory on the node, and executes its interpreter.

use super::JobRecord;
use crate::syntax::shell::quoted;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// A command without effect, which ends dc's own part of the shell code.
const PRELUDE_END: &[u8] = b": dc-script;";
const STORE_COMMAND: &[u8] = b" ] || { printf %s '";
const ESCAPED_QUOTE: &[u8] = b"'\\''";

/// The script of the placeholder job that holds an allocation of salloc or srun. SIGURG ends it with success, SIGWINCH
/// with failure. Both are ignored until their traps are set, so they can be sent repeatedly.
pub const PLACEHOLDER_SCRIPT: &str = "trap : HUP INT USR1 USR2; trap 'kill $!; exit 0' URG; trap 'kill $!; exit 1' WINCH; \
                      while :; do sleep 86400 & wait; kill $!; done";

/// A batch script as it was submitted.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SubmittedScript {
    /// The script's file name, or the name that stands for `--wrap` or standard input.
    pub name: Vec<u8>,
    pub args: Vec<Vec<u8>>,
    pub text: Vec<u8>,
    /// Whether `text` is the command of `--wrap`.
    pub is_wrapped: bool,
}

/// Whether a script only holds the allocation of an salloc or srun, and is not the user's.
#[must_use]
pub fn is_placeholder_script(text: &[u8]) -> bool {
    text.trim_ascii_end().ends_with(PLACEHOLDER_SCRIPT.as_bytes())
}

/// Quotes a word for any POSIX shell. Unlike [`crate::syntax::shell::quoted`], never uses bash's `$'…'`.
fn posix_quote(text: &[u8]) -> Vec<u8> {
    let pieces: Vec<&[u8]> = text.split(|byte| *byte == b'\'').collect();
    [b"'", &pieces.join(ESCAPED_QUOTE)[..], b"'"].concat()
}

fn after<'a>(text: &'a [u8], mark: &[u8]) -> Option<&'a [u8]> {
    Some(&text[text.windows(mark.len()).position(|it| it == mark)? + mark.len()..])
}

/// Builds the shell code for the command of `--wrap`. Each command of `prelude` ends with a semicolon.
#[must_use]
pub fn shell_code_for_command(prelude: &str, command: &[u8]) -> Vec<u8> {
    [prelude.as_bytes(), PRELUDE_END, command].concat()
}

/// Builds the shell code that stores a script in `$DC_SPOOL/file`, and executes the words of its interpreter.
#[must_use]
pub fn shell_code_for_script(prelude: &str, file: &str, text: &[u8], interpreter: &[&[u8]]) -> Vec<u8> {
    // The tasks of an array share the file, so it must appear atomically.
    let (file, new) = (format!("\"$DC_SPOOL/{file}\""), format!("\"$DC_SPOOL/{file}.$DC_SUBTASK\""));
    let mut code = format!("{prelude}[ -s {file} ] || {{ printf %s ").into_bytes();
    code.extend(posix_quote(text));
    code.extend(format!(" >{new} && command -p mv -f {new} {file}; }} || exit 125\nexec ").as_bytes());
    interpreter.iter().for_each(|word| code.extend(posix_quote(word).into_iter().chain(*b" ")));
    code.extend(format!("{file} \"$@\"").as_bytes());
    code
}

/// The index of the shell code among a job's arguments.
pub const SHELL_CODE_INDEX: usize = 2;

/// The shell code in the arguments of a job of dcbatch or sbatch; `None` for other jobs.
#[must_use]
pub fn shell_code(argv: &[Vec<u8>]) -> Option<&[u8]> {
    let code = argv.get(SHELL_CODE_INDEX).filter(|code| code.starts_with(b"export DC_NTASKS="))?;
    (argv[0] == b"sh").then_some(code)
}

fn unquote(mut rest: &[u8]) -> Vec<u8> {
    let mut text = Vec::new();
    while let Some(quote) = rest.iter().position(|byte| *byte == b'\'') {
        text.extend(&rest[..quote]);
        let Some(next) = rest[quote..].strip_prefix(ESCAPED_QUOTE) else { break };
        text.push(b'\'');
        rest = next;
    }
    text
}

impl JobRecord {
    /// The directory in which a job works. The script that holds the allocation of an srun or salloc runs in `/`.
    #[must_use]
    pub fn work_dir(&self) -> String {
        if self.is_placeholder()
            && let Some(submitted_in) = crate::node::tmpdir::env_value(&self.env, "SLURM_SUBMIT_DIR")
        {
            return String::from_utf8_lossy(submitted_in).into_owned();
        }
        self.cwd.components().as_path().to_string_lossy().into_owned()
    }

    /// Whether the job is an salloc or srun. The request of `salloc --no-shell` is like that of a batch script.
    #[must_use]
    pub fn is_placeholder(&self) -> bool {
        matches!(self.submitted_script(), Some(script) if is_placeholder_script(&script.text))
    }

    /// The command as the user gave it. `script_path` is empty if the job had no script file, or that is not known.
    #[must_use]
    pub fn command_line(&self, script_path: &str) -> String {
        let words = match self.submitted_script() {
            Some(script) if script.is_wrapped => {
                return String::from_utf8_lossy(&script.text).trim().to_owned();
            }
            Some(script) if script_path.is_empty() => [vec![script.name], script.args].concat(),
            Some(script) => [vec![script_path.into()], script.args].concat(),
            None => self.argv.clone(),
        };
        let words: Vec<String> = words.iter().map(|word| quoted(OsStr::from_bytes(word))).collect();
        words.join(" ")
    }

    /// The script of a job of dcbatch or sbatch; `None` for other jobs and for an abridged record.
    #[must_use]
    pub fn submitted_script(&self) -> Option<SubmittedScript> {
        let code = shell_code(&self.argv)?;
        let (name, args) = self.argv[SHELL_CODE_INDEX + 1..].split_first()?;
        let (command, stored) = (after(code, PRELUDE_END), after(code, STORE_COMMAND));
        // Either mark may also occur in the user's text, so the first one counts.
        let stored = stored.filter(|stored| command.is_none_or(|command| stored.len() > command.len()));
        Some(SubmittedScript {
            name: name.clone(),
            args: args.to_vec(),
            // Earlier releases did not mark the start of a command.
            text: stored.map_or_else(|| command.unwrap_or(code).to_vec(), unquote),
            is_wrapped: stored.is_none(),
        })
    }
}
