//! Finds a node's container runtime, and builds its command line.

use super::charliecloud;
use super::keeper::GpuVendor;
use super::mounts::{BindMount, ContainerFiles};
use dc_model::job::ContainerOptions;
use dc_sys::files::escaped;
use nix::unistd::{AccessFlags, access};
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The variable that overrides `container` in dc.toml.
const RUNTIME_VARIABLE: &str = "DC_CONTAINER_RUNTIME";
pub(super) const APPTAINER_NAMES: [&str; 2] = ["apptainer", "singularity"];
const CHARLIECLOUD_NAME: &str = "ch-run";
/// Searched after the job's PATH, which may be that of an image.
const SYSTEM_PATH: &str = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RuntimeKind {
    Apptainer,
    Charliecloud,
    SiteCommand,
}

#[derive(Debug)]
pub(super) struct ContainerRuntime {
    pub kind: RuntimeKind,
    pub program: PathBuf,
}

/// A container as the runtime is to start it.
#[derive(Debug)]
pub(super) struct ContainerPlan<'a> {
    pub options: &'a ContainerOptions,
    /// The image after it was fetched or unpacked.
    pub image: PathBuf,
    /// The directory with what is or was written in the container.
    pub changes: Option<PathBuf>,
    pub directory: &'a Path,
    pub gpus: GpuVendor,
}

/// The words that run a program in the container if it is appended, and the variables that they need.
#[derive(Debug)]
pub(super) struct RuntimeCommand {
    pub words: Vec<OsString>,
    pub vars: Vec<(OsString, OsString)>,
}

impl RuntimeCommand {
    /// The command for the waiting shell, whose environment is to show what the image sets.
    pub fn for_shell(&self) -> Command {
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]).envs(self.vars.iter().cloned()).env_remove("LD_PRELOAD");
        command.envs(["APPTAINER_CLEANENV", "SINGULARITY_CLEANENV"].map(|name| (name, "1")));
        command
    }
}

/// Finds a program in these directories, then in the system's.
pub(super) fn find_program(name: impl AsRef<Path>, path: Option<&OsStr>) -> Option<PathBuf> {
    let directories = path.into_iter().chain([SYSTEM_PATH.as_ref()]).flat_map(std::env::split_paths);
    let mut files = directories.filter_map(|directory| std::path::absolute(directory.join(&name)).ok());
    files.find(|file| file.is_file() && access(file, AccessFlags::X_OK).is_ok())
}

/// The line of a runtime's output that tells best why it failed, without colours.
pub(super) fn last_error_line(output: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(output);
    let mut pieces = text.split('\x1b');
    let first = pieces.next().unwrap_or_default();
    let text: String =
        [first].into_iter().chain(pieces.filter_map(|it| Some(it.split_once('m')?.1))).collect();
    // The last lines of tar only say that it gives up.
    let is_reason = |line: &&str| {
        !line.trim().is_empty()
            && !["not recoverable", "Exiting with failure"].iter().any(|it| line.contains(it))
    };
    let lines = || text.lines().rev().filter(is_reason);
    let line = lines().find(|line| ["FATAL", "ERROR", "error"].iter().any(|word| line.contains(word)));
    Some(line.or_else(|| lines().next())?.split_whitespace().collect::<Vec<_>>().join(" "))
}

impl ContainerRuntime {
    /// Finds the runtime that the user or `setting` names, or else one that reads the image.
    pub fn find(setting: &OsStr, image: &str) -> Result<Self, String> {
        let path = std::env::var_os("PATH");
        let named =
            std::env::var_os(RUNTIME_VARIABLE).into_iter().chain([setting.into()]).find(|it| !it.is_empty());
        let program = match named {
            Some(name) => find_program(&name, path.as_deref()).ok_or_else(|| {
                let name = escaped(&name);
                format!(
                    "the runtime {name} is not found: correct {RUNTIME_VARIABLE}, or container in dc.toml"
                )
            })?,
            None => {
                let mut names = [APPTAINER_NAMES[0], APPTAINER_NAMES[1], CHARLIECLOUD_NAME];
                if super::images::is_tar_archive(image) {
                    names.rotate_right(1);
                }
                names.into_iter().find_map(|name| find_program(name, path.as_deref())).ok_or(
                    "neither apptainer, singularity nor ch-run is in PATH: install one, or set container in dc.toml",
                )?
            }
        };
        let kind = match program.file_name().and_then(OsStr::to_str).unwrap_or_default() {
            name if APPTAINER_NAMES.contains(&name) => RuntimeKind::Apptainer,
            CHARLIECLOUD_NAME => RuntimeKind::Charliecloud,
            _ => RuntimeKind::SiteCommand,
        };
        Ok(Self { kind, program })
    }

    /// PATH for the runtime, whose own tools may be beside it.
    fn search_path(&self) -> OsString {
        let own = self.program.parent().unwrap_or(&self.program).as_os_str();
        [&std::env::var_os("PATH").unwrap_or_default(), own, SYSTEM_PATH.as_ref()].join(OsStr::new(":"))
    }

    /// Runs one of the runtime's tools to its end, and returns its output.
    pub fn run_tool(&self, name: impl AsRef<Path>, args: &[&OsStr]) -> Result<Vec<u8>, String> {
        let path = self.search_path();
        let shown = escaped(name.as_ref());
        let tool =
            find_program(&name, Some(&path)).ok_or_else(|| format!("{shown} is not in PATH: install it"))?;
        let mut command = Command::new(tool);
        command.args(args).env("PATH", path).env_remove("LD_PRELOAD").stdin(Stdio::null());
        let output = command.output().map_err(|error| format!("cannot execute {shown}: {error}"))?;
        let why = || last_error_line(&output.stderr).unwrap_or_else(|| output.status.to_string());
        if output.status.success() { Ok(output.stdout) } else { Err(format!("{shown}: {}", why())) }
    }

    pub fn command(
        &self,
        plan: &ContainerPlan<'_>,
        files: &mut ContainerFiles,
    ) -> Result<RuntimeCommand, String> {
        let mut command = RuntimeCommand { words: vec![self.program.clone().into()], vars: Vec::new() };
        match self.kind {
            RuntimeKind::Apptainer => self.add_apptainer_args(plan, &files.mounts, &mut command),
            RuntimeKind::Charliecloud => charliecloud::add_args(self, plan, files, &mut command)?,
            RuntimeKind::SiteCommand => add_site_args(plan, &files.mounts, &mut command),
        }
        Ok(command)
    }

    fn add_apptainer_args(
        &self,
        plan: &ContainerPlan<'_>,
        mounts: &[BindMount],
        command: &mut RuntimeCommand,
    ) {
        let mut add = |words: &[&str]| command.words.extend(words.iter().map(OsString::from));
        add(&["--silent", "exec", "--no-home"]);
        // A setuid Apptainer neither starts under no_new_privs, nor takes a directory as its overlay.
        if nix::sys::prctl::get_no_new_privs() == Ok(true) || plan.changes.is_some() {
            add(&["--userns"]);
        }
        match plan.gpus {
            GpuVendor::Nvidia => add(&["--nv"]),
            GpuVendor::Amd => add(&["--rocm"]),
            GpuVendor::None => {}
        }
        if plan.options.remaps_root && !nix::unistd::geteuid().is_root() {
            add(&["--fakeroot"]);
            // Only the user's own ID is mapped, which needs no setuid newuidmap.
            if self.program.ends_with("apptainer") {
                add(&["--ignore-subuid", "--ignore-fakeroot-command"]);
            }
        }
        for BindMount { source, target, is_read_only } in mounts {
            // The fields are CSV.
            let [source, target] = [source, target].map(|path| path.to_string_lossy().replace('"', "\"\""));
            let access = if *is_read_only { ",ro" } else { "" };
            add(&["--mount", &format!("type=bind,\"src={source}\",\"dst={target}\"{access}")]);
        }
        if let Some(changes) = &plan.changes {
            let access = if plan.options.is_writable { "" } else { ":ro" };
            add(&["--overlay", &format!("{}{access}", changes.display())]);
        }
        command.words.push(plan.image.clone().into());
        command.vars.push(("PATH".into(), self.search_path()));
        // Apptainer is killed with the job, and cannot remove what it has unpacked.
        let unset = ["APPTAINER_TMPDIR", "SINGULARITY_TMPDIR"]
            .into_iter()
            .filter(|it| std::env::var_os(it).is_none());
        command.vars.extend(unset.map(|name| (name.into(), plan.directory.into())));
    }
}

fn add_site_args(plan: &ContainerPlan<'_>, mounts: &[BindMount], command: &mut RuntimeCommand) {
    let line = |mount: &BindMount| {
        let access = if mount.is_read_only { "ro" } else { "rw" };
        [mount.source.as_os_str(), mount.target.as_os_str(), access.as_ref()].join(OsStr::new(":"))
    };
    let flag = |is_set: bool| OsString::from(if is_set { "1" } else { "" });
    let vars = [
        ("DC_CONTAINER_MOUNTS", mounts.iter().map(line).collect::<Vec<_>>().join(OsStr::new(","))),
        ("DC_CONTAINER_GPUS", plan.gpus.keyword().into()),
        ("DC_CONTAINER_NAME", plan.options.name.clone().unwrap_or_default().into()),
        ("DC_CONTAINER_ROOT", flag(plan.options.remaps_root)),
        ("DC_CONTAINER_WRITABLE", flag(plan.options.is_writable)),
    ];
    command.vars.extend(vars.map(|(name, value)| (name.into(), value)));
    command.words.push(plan.image.clone().into());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_is_picked_from_a_runtimes_output() {
        let output = b"INFO: a\n\x1b[91mERROR  : no \xff\n\x1b[0m\nINFO:    Cleaning up image...\n";
        assert_eq!(last_error_line(output).unwrap(), "ERROR : no \u{fffd}");
        assert_eq!(last_error_line(b"a\nb\n\n").unwrap(), "b");
        assert_eq!(last_error_line(b"\n\x1b"), None);
    }
}
