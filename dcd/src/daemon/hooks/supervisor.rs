//! Runs a prolog, an epilog or the reboot program once, also across restarts of dcd. Its parent is a process of its own,
//! `dcd hook`, which locks a file while the hook runs and then writes the result there.

use super::HookCommand;
use dc_spool::layout::FILE_MODE;
use dc_sys::files::{escaped, is_disk_fault};
use nix::errno::Errno;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

const SUCCESS_LINE: &str = "ok\n";

/// The work of `dcd hook`, whose standard output is the locked file. Returns whether the hook has succeeded.
pub fn supervise_hook(hook: &HookCommand, out: &mut impl Write) -> bool {
    let ended = hook.run();
    let line = ended.as_ref().map_or_else(|why| format!("{why}\n"), |()| SUCCESS_LINE.to_owned());
    // On a full disk the exit status is all that dcd learns.
    let _ = out.write_all(line.as_bytes());
    ended.is_ok()
}

/// Returns the result in `result_file`, waiting for it if an earlier dcd has started the hook. Without a result it runs
/// the hook, if there is one.
pub fn run_once(hook: Option<&HookCommand>, result_file: &Path) -> Result<(), String> {
    let result = try_run_once(hook, result_file).unwrap_or_else(|error| match hook {
        Some(hook) => format!("{}: cannot run with {}: {error}", hook.name, escaped(result_file)),
        None => SUCCESS_LINE.to_owned(),
    });
    if result == SUCCESS_LINE { Ok(()) } else { Err(result.trim_end().to_owned()) }
}

fn try_run_once(hook: Option<&HookCommand>, result_file: &Path) -> io::Result<String> {
    let opened =
        File::options().read(true).write(true).create(true).mode(FILE_MODE).truncate(false).open(result_file);
    let mut file = match (opened, hook) {
        // An epilog has to clean up whatever the disk does, and to run twice is the smaller harm.
        (Err(error), Some(hook)) if matches!(error.raw_os_error(), Some(errno) if is_disk_fault(Errno::from_raw(errno))) =>
        {
            return match std::fs::read_to_string(result_file) {
                Ok(result) if !result.is_empty() => Ok(result),
                _ => Ok(hook.run().err().unwrap_or(SUCCESS_LINE.to_owned())),
            };
        }
        (opened, _) => opened?,
    };
    file.lock()?;
    let mut result = String::new();
    if file.read_to_string(&mut result)? > 0 {
        return Ok(result);
    }
    let Some(hook) = hook else {
        file.write_all_at(SUCCESS_LINE.as_bytes(), 0)?;
        return Ok(SUCCESS_LINE.to_owned());
    };
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("dcd")
        .args(["hook", &hook.name])
        .arg(&hook.program)
        .arg(hook.timeout.as_millis().to_string());
    command.args(hook.uid.map(|uid| format!("--uid={uid}")));
    command.args(hook.exec.iter().flat_map(|exec| [Path::new("--exec"), exec]));
    command.env_clear().envs(hook.env.iter().filter_map(|it| it.split_once('=')));
    let status = command.stdin(Stdio::null()).stdout(file.try_clone()?).process_group(0).status()?;
    let result = std::fs::read_to_string(result_file)?;
    if status.success() {
        return Ok(SUCCESS_LINE.to_owned());
    }
    // The failure must drain the node also after a power cut.
    let _ = file.sync_all();
    Ok(if result.is_empty() {
        format!("{}: failed, and left no reason ({status})", hook.name)
    } else {
        result
    })
}
