//! The options for containers, with the names and meanings of Slurm's plugin pyxis. dcrun, dcbatch and Slurm's commands
//! share them.

use dc_model::job::{CONTAINER_VARIABLE, ContainerMount, ContainerOptions};
use dc_sys::files::escaped;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// A name with one of these endings is a file, and is never looked for in a registry.
const IMAGE_FILE_SUFFIXES: [&str; 8] =
    [".sif", ".simg", ".sqsh", ".sqfs", ".squashfs", ".tar", ".tar.gz", ".tgz"];
/// Flags of a mount that ask for what is done anyway.
const DEFAULT_MOUNT_FLAGS: [&str; 8] =
    ["rw", "bind", "rbind", "private", "rprivate", "x-create=auto", "x-create=dir", "x-create=file"];

#[derive(clap::Args, Clone, PartialEq, Eq, Default, Debug)]
pub struct ContainerArgs {
    /// Run in this image: a file, a directory, or a URI such as docker://ubuntu
    #[arg(long, value_name = "IMAGE", help_heading = "Containers", overrides_with = "container_image")]
    pub container: Option<String>,
    /// The same; a name that is no path is fetched from a registry
    #[arg(long, value_name = "IMAGE", help_heading = "Containers")]
    pub(crate) container_image: Option<String>,
    /// Mount these of the node's files in it
    #[arg(long, value_name = "SRC[:DST[:ro]],...", help_heading = "Containers")]
    pub(crate) container_mounts: Vec<String>,
    /// The working directory in it [default: the job's]
    #[arg(long, value_name = "PATH", help_heading = "Containers")]
    pub(crate) container_workdir: Option<String>,
    /// Keep the job's values of these variables, not the image's
    #[arg(long, value_name = "NAME,...", help_heading = "Containers")]
    pub(crate) container_env: Vec<String>,
    /// The name by which later steps use the same container
    #[arg(long, value_name = "NAME", help_heading = "Containers")]
    pub(crate) container_name: Option<String>,
    /// Allow writing in it; the image is not changed
    #[arg(long, help_heading = "Containers", overrides_with = "container_readonly")]
    pub(crate) container_writable: bool,
    /// Be root in it, without gaining rights
    #[arg(long, help_heading = "Containers", overrides_with = "no_container_remap_root")]
    pub(crate) container_remap_root: bool,
    /// Do not mount the home directory in it
    #[arg(long, help_heading = "Containers", overrides_with = "container_mount_home")]
    pub(crate) no_container_mount_home: bool,
    #[arg(long, hide = true)]
    pub(crate) container_readonly: bool,
    #[arg(long, hide = true)]
    pub(crate) no_container_remap_root: bool,
    #[arg(long, hide = true)]
    pub(crate) container_mount_home: bool,
    #[arg(long, hide = true)]
    pub(crate) no_container_entrypoint: bool,
    #[arg(long, hide = true, alias = "container-entrypoint-log", overrides_with = "no_container_entrypoint")]
    pub(crate) container_entrypoint: bool,
    #[arg(long, hide = true)]
    pub(crate) container_save: Option<String>,
}

/// What is wrong with [`ContainerArgs`].
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ContainerOptionError {
    #[error("--container-save is not supported: build images with the runtime's own commands")]
    Save,
    #[error("--container-entrypoint is not supported: begin the command with the entry point")]
    Entrypoint,
    #[error("the options for a container need --container-image or --container-name")]
    NoImage,
    #[error("{option} {why}")]
    Image { option: &'static str, why: String },
    #[error("--container-name {}: wanted a name; :create and :exec are not supported", escaped(.0))]
    Name(String),
    #[error("--container-mounts {}: {why}", escaped(.given))]
    Mount { given: String, why: String },
    #[error("--container-env {}: wanted names of variables, without values", escaped(.0))]
    Variable(String),
}

/// The container of the job or the allocation in which this process runs.
pub fn inherited_container() -> Option<ContainerOptions> {
    ContainerOptions::decode(&std::env::var(CONTAINER_VARIABLE).ok()?)
}

impl ContainerArgs {
    pub fn is_given(&self) -> bool {
        *self != Self::default()
    }

    /// Adds the options that pyxis' variables stand for, where they are not given.
    pub fn add_pyxis_variables(&mut self, var: impl Fn(String) -> Option<String>) {
        let var = |name: &str| var(format!("PYXIS_CONTAINER_{name}")).filter(|value| !value.is_empty());
        let image = self.container.is_none().then_some((&mut self.container_image, "IMAGE"));
        let texts = [
            (&mut self.container_workdir, "WORKDIR"),
            (&mut self.container_name, "NAME"),
            (&mut self.container_save, "SAVE"),
        ];
        for (option, name) in image.into_iter().chain(texts) {
            *option = option.take().or_else(|| var(name));
        }
        if self.container.is_none() && self.container_image.is_none() && self.container_name.is_none() {
            return;
        }
        for (list, name) in [(&mut self.container_mounts, "MOUNTS"), (&mut self.container_env, "ENV")] {
            list.extend(var(name).filter(|_| list.is_empty()));
        }
        let flag = |name: &str| Some(["1", "true", "yes", "y"].contains(&&*var(name)?.to_lowercase()));
        let writable = flag("WRITABLE").or(flag("READONLY").map(|is_set| !is_set));
        for (yes, no, value) in [
            (&mut self.container_writable, &mut self.container_readonly, writable),
            (&mut self.container_remap_root, &mut self.no_container_remap_root, flag("REMAP_ROOT")),
            (&mut self.container_mount_home, &mut self.no_container_mount_home, flag("MOUNT_HOME")),
            (&mut self.container_entrypoint, &mut self.no_container_entrypoint, flag("ENTRYPOINT")),
        ] {
            if let Some(value) = value.filter(|_| !*yes && !*no) {
                (*yes, *no) = (value, !value);
            }
        }
    }

    /// Checks the options. Without an image or a name they change the `inherited` container.
    pub fn resolve(
        &self,
        inherited: Option<ContainerOptions>,
        cwd: &Path,
    ) -> Result<Option<ContainerOptions>, ContainerOptionError> {
        if self.container_save.is_some() {
            return Err(ContainerOptionError::Save);
        }
        if self.container_entrypoint {
            return Err(ContainerOptionError::Entrypoint);
        }
        let image = match (&self.container, &self.container_image) {
            (Some(given), _) => Some(
                parse_image(given, false, cwd)
                    .map_err(|why| ContainerOptionError::Image { option: "--container", why })?,
            ),
            (_, Some(given)) => Some(
                parse_image(given, true, cwd)
                    .map_err(|why| ContainerOptionError::Image { option: "--container-image", why })?,
            ),
            (None, None) => None,
        };
        let name = self.container_name.as_deref().map(parse_name).transpose()?;
        let mut options = match inherited {
            Some(inherited) if image.is_none() && (name.is_none() || name == inherited.name) => inherited,
            _ if image.is_some() || name.is_some() => {
                ContainerOptions { image: image.unwrap_or_default(), name, ..ContainerOptions::default() }
            }
            _ if self.is_given() => {
                return Err(ContainerOptionError::NoImage);
            }
            _ => return Ok(None),
        };
        for given in self.container_mounts.iter().flat_map(|list| list.split(',')) {
            let mount = parse_mount(given, cwd);
            options
                .mounts
                .push(mount.map_err(|why| ContainerOptionError::Mount { given: given.to_owned(), why })?);
        }
        for name in self.container_env.iter().flat_map(|list| list.split(',')) {
            if name.is_empty() || name.contains('=') {
                return Err(ContainerOptionError::Variable(name.to_owned()));
            }
            options.kept_variables.push(name.to_owned());
        }
        options.workdir = self.container_workdir.clone().or(options.workdir);
        options.is_writable = self.container_writable || options.is_writable && !self.container_readonly;
        options.remaps_root =
            self.container_remap_root || options.remaps_root && !self.no_container_remap_root;
        options.hides_home = self.no_container_mount_home || options.hides_home && !self.container_mount_home;
        Ok(Some(options))
    }
}

fn absolute(given: &str, cwd: &Path) -> Result<String, &'static str> {
    let path: PathBuf = cwd.join(given).components().collect();
    path.into_os_string().into_string().map_err(|_| "the name of the working directory is not UTF-8")
}

/// Returns an absolute path or a URI. With `may_be_in_registry`, pyxis' `[REGISTRY#]IMAGE[:TAG]` counts as one.
fn parse_image(given: &str, may_be_in_registry: bool, cwd: &Path) -> Result<String, String> {
    let wrong = |why: &str| format!("{}: {why}", escaped(given));
    let is_path = given.starts_with(['/', '.'])
        || !given.contains("://")
            && (!may_be_in_registry
                || IMAGE_FILE_SUFFIXES.iter().any(|suffix| given.ends_with(suffix))
                || cwd.join(given).is_file());
    let (scheme, name) = given.split_once("://").unwrap_or(("docker", given));
    match name.split_once('#') {
        _ if name.is_empty() => Err("needs an image".to_owned()),
        _ if is_path => absolute(given, cwd).map_err(wrong),
        _ if [scheme, name]
            .iter()
            .any(|part| !part.starts_with(|first: char| first.is_alphanumeric() || first == '/')) =>
        {
            Err(wrong("not the name of an image"))
        }
        Some((registry, _)) if registry.contains('@') => {
            Err(wrong("leave out USER@, and log in with the runtime"))
        }
        _ => Ok(format!("{scheme}://{}", name.replacen('#', "/", 1))),
    }
}

fn parse_name(given: &str) -> Result<String, ContainerOptionError> {
    match given.split_once(':').unwrap_or((given, "")) {
        (name, "" | "auto" | "no_exec") if !name.is_empty() => Ok(name.to_owned()),
        _ => Err(ContainerOptionError::Name(given.to_owned())),
    }
}

fn parse_mount(given: &str, cwd: &Path) -> Result<ContainerMount, String> {
    let mut parts = given.splitn(3, ':');
    let source = parts.next().filter(|source| !["", "tmpfs", "umount"].contains(source));
    let source = absolute(source.ok_or("wanted the path of a file or directory, then :DST and :ro")?, cwd)?;
    let target = parts.next().unwrap_or(&source);
    if !target.starts_with('/')
        || Path::new(target).parent().is_none()
        || target.split('/').any(|it| it == "..")
    {
        return Err("the path in the container must be absolute, and below /".to_owned());
    }
    let flags: Vec<&str> = parts.flat_map(|flags| flags.split('+')).filter(|flag| !flag.is_empty()).collect();
    match flags.iter().find(|flag| **flag != "ro" && !DEFAULT_MOUNT_FLAGS.contains(flag)) {
        Some(flag) => Err(format!("the flag {} is not supported, only ro and rw", escaped(flag))),
        None => Ok(ContainerMount { target: target.to_owned(), is_read_only: flags.contains(&"ro"), source }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        container: ContainerArgs,
    }

    /// The encoded options, or the error. The job's container is /job.
    fn resolve(line: &str) -> String {
        let words = std::iter::once("dcbatch").chain(line.split(' '));
        let mut args = CommandLine::try_parse_from(words).unwrap().container;
        args.add_pyxis_variables(|name| name.ends_with("_ENV").then(|| "V".to_owned()));
        let job = ContainerOptions { image: "/job".to_owned(), is_writable: true, ..Default::default() };
        match args.resolve(Some(job), Path::new("/w")) {
            Ok(options) => options.unwrap().encode(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn options_have_the_meanings_of_pyxis() {
        for (line, wanted) in [
            ("--container a", "i4:/w/ae1:V"),
            ("--container-image ./a --container-remap-root", "i4:/w/ae1:Vr0:"),
            ("--container-image a.sqsh --container-env A,B", "i9:/w/a.sqshe1:Ae1:B"),
            ("--container x --container-image r.example#a/b:1", "i24:docker://r.example/a/b:1e1:V"),
            ("--container-name n:auto --no-container-entrypoint", "i0:n1:ne1:V"),
            ("--container-mounts /a,b:/c:ro+rprivate --container-readonly", "i4:/jobm2:/at2:/ao4:/w/bt2:/c"),
            ("--container-image u@r#a", "leave out USER@"),
            ("--container-image=-a", "not the name of an image"),
            ("--container=", "needs an image"),
            ("--container-mounts tmpfs:/a", "wanted the path"),
            ("--container-mounts /a:b", "must be absolute"),
            ("--container-mounts /a:/b:noexec", "the flag noexec"),
            ("--container-env A=1", "without values"),
            ("--container-name n:exec", "not supported"),
            ("--container-save f", "not supported"),
            ("--container-entrypoint", "not supported"),
        ] {
            let found = resolve(line);
            assert!(
                if wanted.starts_with('i') { found == wanted } else { found.contains(wanted) },
                "{line}: {found}"
            );
        }
    }
}
