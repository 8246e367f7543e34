//! Process 1 of a host: creates the other namespaces, starts what the test asks for, and reaps all processes.
//! Requests and reports are JSON lines over standard output, which is a socket.

use super::spec::HostSpec;
use super::{cgroups, mounts};
use nix::sched::{CloneFlags, CpuSet, sched_setaffinity, unshare};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

/// Running processes by process id, with the number of their request.
type RequestsByPid = Arc<Mutex<BTreeMap<i32, u64>>>;

pub fn init(text: &str) {
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).unwrap();
    let mut go = [0];
    if std::io::stdin().read(&mut go).unwrap_or(0) == 0 {
        return; // The holder is gone already.
    }
    let socket = File::from(std::io::stdout().as_fd().try_clone_to_owned().unwrap());
    let spec = HostSpec::from_json(text);
    if let Err(why) = enter_namespaces(spec) {
        send_report(&socket, &json!({"failed": why}));
        return;
    }
    // Processes that init starts get other streams, and must not inherit the socket as their input.
    send_report(&socket, &json!({"ready": true}));
    let table = RequestsByPid::default();
    let (started, starts) = channel();
    let (reaper_table, reaper_socket) = (table.clone(), socket.try_clone().unwrap());
    std::thread::spawn(move || reap(&reaper_table, &starts, &reaper_socket));
    for line in BufReader::new(socket.try_clone().unwrap()).lines() {
        let Ok(line) = line else { return };
        let request: Value = serde_json::from_str(&line).unwrap();
        if request["run"].is_u64() {
            run_request(&request, &table, &started, &socket);
        } else if let Some(number) = request["signal"].as_u64() {
            let table = table.lock().unwrap();
            let signal = Signal::try_from(request["number"].as_i64().unwrap() as i32).unwrap();
            if let Some((pid, _)) = table.iter().find(|(_, request)| **request == number) {
                kill(Pid::from_raw(*pid), signal).ok();
            }
        }
    }
}

fn enter_namespaces(mut spec: HostSpec) -> Result<(), String> {
    spec.groups = cgroups::enter(&spec.groups);
    if !spec.cpus.is_empty() {
        let mut set = CpuSet::new();
        for cpu in &spec.cpus {
            set.set(*cpu as usize).map_err(|e| format!("CPU {cpu}: {e}"))?;
        }
        sched_setaffinity(Pid::from_raw(0), &set).map_err(|e| format!("CPUs {:?}: {e}", spec.cpus))?;
    }
    let mut flags = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET;
    if !spec.is_switch {
        flags |= CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWCGROUP;
    }
    unshare(flags).map_err(|e| format!("namespaces: {e}"))?;
    mounts::set_up(&spec)?;
    if !spec.is_switch {
        nix::unistd::sethostname(&spec.name).map_err(|e| format!("the host's name: {e}"))?;
    }
    Ok(())
}

fn run_request(request: &Value, table: &RequestsByPid, started: &Sender<()>, socket: &File) {
    let number = request["run"].as_u64().unwrap();
    // Locked until the process id is recorded: the process may end before that.
    let mut table = table.lock().unwrap();
    match spawn(request) {
        Ok(pid) => {
            table.insert(pid, number);
            send_report(socket, &json!({"run": number, "pid": pid}));
        }
        Err(why) => send_report(socket, &json!({"run": number, "error": why})),
    }
    drop(table);
    started.send(()).ok();
}

fn spawn(request: &Value) -> Result<i32, String> {
    let words: Vec<&str> = request["words"].as_array().unwrap().iter().map(|w| w.as_str().unwrap()).collect();
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).env_clear().process_group(0);
    for pair in request["env"].as_array().unwrap() {
        command.env(pair[0].as_str().unwrap(), pair[1].as_str().unwrap());
    }
    command.current_dir(request["dir"].as_str().unwrap());
    let output = |path: &Value| -> Result<Stdio, String> {
        let path = Path::new(path.as_str().unwrap());
        let file = File::options().create(true).append(true).open(path);
        Ok(file.map_err(|e| format!("{}: {e}", path.display()))?.into())
    };
    command.stdin(match request["stdin"].as_str() {
        Some(path) => File::open(path).map_err(|e| format!("{path}: {e}"))?.into(),
        None => Stdio::null(),
    });
    command.stdout(output(&request["stdout"])?).stderr(output(&request["stderr"])?);
    let child = command.spawn().map_err(|e| format!("{}: {e}", words[0]))?;
    Ok(child.id() as i32)
}

/// Reaps the processes that init started, and orphans.
fn reap(table: &RequestsByPid, starts: &Receiver<()>, socket: &File) {
    loop {
        let (pid, code) = match waitpid(None, None) {
            Ok(WaitStatus::Exited(pid, code)) => (pid, code),
            Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, 128 + signal as i32),
            Err(nix::Error::ECHILD) => {
                // Without children there can be no orphans either.
                if starts.recv().is_err() {
                    return;
                }
                continue;
            }
            _ => continue,
        };
        let number = table.lock().unwrap().remove(&pid.as_raw());
        if let Some(number) = number {
            send_report(socket, &json!({"ended": number, "code": code}));
        }
    }
}

fn send_report(mut socket: &File, value: &Value) {
    socket.write_all(format!("{value}\n").as_bytes()).ok();
}
