//! The entry process: the beginning of a rank that runs in a container. It becomes the program, or ends with an error;
//! it never runs the program outside.

use super::answer::KeeperAnswer;
use dc_host::devices::GPU_SELECTOR_VARIABLES;
use dc_model::exit;
use dc_model::job::{CONTAINER_VARIABLE, ContainerOptions};
use dc_sys::files::escaped;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The argument that makes the starter's program act as an entry process.
pub(crate) const ENTRY_ROLE_ARG: &str = "enter-container";
/// The user namespace is first: it gives the right to join the others.
const JOINED_NAMESPACES: [(&str, CloneFlags); 4] = [
    ("user", CloneFlags::CLONE_NEWUSER),
    ("ipc", CloneFlags::CLONE_NEWIPC),
    ("uts", CloneFlags::CLONE_NEWUTS),
    ("mnt", CloneFlags::CLONE_NEWNS),
];
/// Variables that an image does not override, by the beginning of their names: they describe the job.
const JOB_VARIABLE_PREFIXES: [&str; 5] = ["DC_", "SLURM_", "PMI_", "PMIX_", "OMPI_COMM_"];
/// Variables of the shell in the container that are not the image's. With the last two, steps would repeat its mounts.
const SHELL_VARIABLES: [&str; 9] =
    ["HOME", "OLDPWD", "PWD", "SHLVL", "TERM", "TMPDIR", "_", "APPTAINER_BIND", "SINGULARITY_BIND"];
/// Descriptors that the program inherits get numbers from here on, which programs do not choose themselves.
const INHERITED_FD_MIN: i32 = 200;
/// Runs `NAME=value... -- DIRECTORY PROGRAM...` in a container that cannot be joined.
const START_SCRIPT: &str =
    r#"while [ "$1" != -- ]; do export "$1"; shift; done; cd "$2" || exit 125; shift 2; exec "$@""#;

/// The arguments are the keeper's socket, the starter's process ID, the program, and its argv.
pub(crate) fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let [socket, starter, program] = std::array::from_fn(|_| args.next().unwrap_or_default());
    // The keeper lets other ranks fail only when this connection closes, after the message.
    let (_connection, (status, message)) = match ask_keeper(&socket) {
        Ok((connection, KeeperAnswer { error: Some(why), .. })) => (Some(connection), (exit::DC_ERROR, why)),
        Ok((_, answer)) => (None, execute(&answer, &starter, &program, args.collect())),
        Err(error) => {
            (None, (exit::DC_ERROR, format!("the job's container has ended on this node: {error}")))
        }
    };
    if !message.is_empty() {
        dc_cli::print_error_line("dc", &message);
    }
    ExitCode::from(status)
}

/// Waits until the container runs, or has failed.
fn ask_keeper(socket: &OsStr) -> io::Result<(UnixStream, KeeperAnswer)> {
    let mut keeper = UnixStream::connect_addr(&SocketAddr::from_abstract_name(socket.as_bytes())?)?;
    if getsockopt(&keeper, PeerCredentials)?.uid() != nix::unistd::geteuid().as_raw() {
        return Err(ErrorKind::PermissionDenied.into());
    }
    let mut bytes = Vec::new();
    keeper.read_to_end(&mut bytes)?;
    Ok((keeper, KeeperAnswer::decode(&bytes).ok_or(ErrorKind::UnexpectedEof)?))
}

/// Returns only on failure, with the exit status and the message.
fn execute(answer: &KeeperAnswer, starter: &OsStr, program: &OsStr, argv: Vec<OsString>) -> (u8, String) {
    let options = std::env::var(CONTAINER_VARIABLE).ok().and_then(|text| ContainerOptions::decode(&text));
    let options = options.unwrap_or_default();
    let cwd =
        std::env::current_dir().unwrap_or_default().join(options.workdir.as_deref().unwrap_or_default());
    let cwd: PathBuf = cwd.components().collect();
    let mut vars = changed_variables(answer, &options.kept_variables, |name| std::env::var_os(name));
    vars.extend(options.workdir.as_ref().map(|_| ("PWD".into(), cwd.clone().into())));
    let Some(shell) = answer.shell else {
        let Some((runtime, words)) = answer.command.split_first() else {
            return (exit::DC_ERROR, String::new());
        };
        let assignments = vars.into_iter().map(|(name, value)| [name, value].join(OsStr::new("=")));
        let error = Command::new(runtime)
            .args(words)
            .args(["/bin/sh", "-c", START_SCRIPT, "dc"])
            .args(assignments)
            .args(["--".as_ref(), cwd.as_os_str(), program])
            .args(argv.iter().skip(1))
            .envs(answer.command_vars.iter().cloned())
            .exec();
        return (exit::DC_ERROR, format!("cannot execute {}: {error}", escaped(runtime)));
    };
    let inherit = |text: &OsStr| inherit_starter_file(text, starter);
    vars.extend(std::env::vars_os().filter_map(|(name, value)| Some((name, inherit(&value)?))));
    let argv: Vec<OsString> = argv.into_iter().map(|word| inherit(&word).unwrap_or(word)).collect();
    if let Err(error) = join_namespaces(shell) {
        return (exit::DC_ERROR, format!("cannot enter the job's container: {error}"));
    }
    if let Err(error) = std::env::set_current_dir(&cwd) {
        let advice = "give --container-workdir or --container-mounts";
        return (
            exit::DC_ERROR,
            format!("cannot enter {} in the container: {error}; {advice}", escaped(&cwd)),
        );
    }
    let exec = |file: &OsStr| {
        let name = match argv.first() {
            Some(name) => name.as_os_str(),
            None => file,
        };
        Command::new(file).arg0(name).args(argv.iter().skip(1)).envs(&vars).exec()
    };
    let mut error = exec(program);
    if error.kind() == ErrorKind::NotFound && cwd.join(program).is_file() {
        // As srun does, after PATH.
        error = exec(cwd.join(program).as_os_str());
    }
    let status = if error.kind() == ErrorKind::NotFound { exit::NOT_FOUND } else { exit::CANNOT_EXECUTE };
    let advice = match status == exit::NOT_FOUND && cwd.join(program).is_file() {
        true => "; the image lacks its interpreter",
        false => "",
    };
    (status, format!("cannot execute {} in the container: {error}{advice}", escaped(program)))
}

/// The variables that a rank has in the container instead of its own, which `own` looks up.
fn changed_variables(
    answer: &KeeperAnswer,
    kept: &[String],
    own: impl Fn(&OsStr) -> Option<OsString>,
) -> BTreeMap<OsString, OsString> {
    let is_the_jobs = |name: &OsStr| {
        JOB_VARIABLE_PREFIXES.iter().any(|prefix| name.as_bytes().starts_with(prefix.as_bytes()))
            || GPU_SELECTOR_VARIABLES.iter().any(|selector| name == *selector)
    };
    let mut vars: BTreeMap<_, _> = answer.image_vars.iter().cloned().collect();
    vars.retain(|name, _| {
        SHELL_VARIABLES.iter().all(|other| name != other) && !(is_the_jobs(name) && own(name).is_some())
    });
    vars.extend(kept.iter().filter_map(|name| Some((name.into(), own(name.as_ref())?))));
    for (name, dir) in &answer.search_dirs {
        let list = vars.entry(name.clone()).or_insert_with(|| own(name).unwrap_or_default());
        if std::env::split_paths(list).all(|listed| listed != *dir) {
            list.push(if list.is_empty() { "" } else { ":" });
            list.push(dir);
        }
    }
    vars
}

/// If the text names a file as a descriptor of the starter, which cannot be opened from another user namespace: opens it
/// for the program, and returns the text with its new name.
fn inherit_starter_file(text: &OsStr, starter: &OsStr) -> Option<OsString> {
    let text = text.as_bytes();
    let prefix = [b"/proc/", starter.as_bytes(), b"/fd/"].concat();
    let start = text.windows(prefix.len()).position(|part| part == prefix)?;
    let digits = text[start + prefix.len()..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let end = start + prefix.len() + digits;
    let file = File::open(OsStr::from_bytes(&text[start..end])).ok()?;
    let fd = fcntl(&file, FcntlArg::F_DUPFD(INHERITED_FD_MIN)).ok()?;
    let rest = OsStr::from_bytes(&text[end..]);
    let rest = inherit_starter_file(rest, starter).unwrap_or(rest.into());
    let path = format!("/proc/{}/fd/{fd}", std::process::id());
    Some(OsString::from_vec([&text[..start], path.as_bytes(), rest.as_bytes()].concat()))
}

/// Whether a process is in this process's namespace of a kind; `None` if that is hidden.
pub(super) fn shares_namespace(pid: u32, kind: &str) -> Option<bool> {
    let of = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/{kind}")).ok();
    Some(of(&pid.to_string())? == of("self")?)
}

fn join_namespaces(shell: u32) -> io::Result<()> {
    let process = Path::new("/proc").join(shell.to_string());
    let others =
        JOINED_NAMESPACES.into_iter().filter(|(kind, _)| shares_namespace(shell, kind) != Some(true));
    let others = others.map(|(kind, flag)| Ok((File::open(process.join("ns").join(kind))?, flag)));
    let others = others.collect::<io::Result<Vec<_>>>()?;
    // A FUSE file system answers only processes in its user namespace.
    let root = File::options().read(true).custom_flags(nix::libc::O_PATH).open(process.join("root"))?;
    others.iter().try_for_each(|(namespace, flag)| setns(namespace, *flag))?;
    // A runtime may have changed the root within its namespace.
    let id = |status: nix::sys::stat::FileStat| (status.st_dev, status.st_ino);
    if id(nix::sys::stat::fstat(&root)?) != id(nix::sys::stat::stat("/")?) {
        nix::unistd::fchdir(&root)?;
        nix::unistd::chroot(".")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_overrides_variables_except_the_jobs_and_the_kept() {
        let vars = |text: &str| -> Vec<_> {
            text.split(' ').filter_map(|it| super::super::answer::split_variable(it.as_bytes())).collect()
        };
        let own = vars("A=job B=job PATH=/job DC_RANK=1 CUDA_VISIBLE_DEVICES=2 HOME=/job");
        let answer = KeeperAnswer {
            image_vars: vars("A=image B=image PATH=/image:/dc DC_RANK=0 CUDA_VISIBLE_DEVICES=all HOME=/root"),
            search_dirs: vars("PATH=/dc PATH=/slurm LD_LIBRARY_PATH=/lib"),
            ..KeeperAnswer::default()
        };
        let bytes = answer.encode();
        assert_eq!(KeeperAnswer::decode(&bytes[..bytes.len() - 2]), None);
        let own = |name: &OsStr| own.iter().find(|it| it.0 == name).map(|it| it.1.clone());
        let changed = changed_variables(&KeeperAnswer::decode(&bytes).unwrap(), &["B".to_owned()], own);
        assert_eq!(
            Vec::from_iter(changed),
            vars("A=image B=job LD_LIBRARY_PATH=/lib PATH=/image:/dc:/slurm")
        );
    }
}
