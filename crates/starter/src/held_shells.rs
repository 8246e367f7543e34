//! Suspends the shells around a program that is signalled to save. If the program then exits, its script would take it
//! for finished and run the next line.

use crate::proc_stat;
use dc_host::process::syscalls::signal_process;
use dc_host::process::tree::TreeProcess;
use nix::libc::{SIGCONT, SIGSTOP, SIGTERM};
use nix::unistd::Pid;
use std::collections::BTreeSet;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProgramState {
    Running,
    Exited,
    Killed,
}

/// The shells go on when this is dropped.
#[derive(Debug)]
pub struct HeldShells {
    shells: BTreeSet<Pid>,
    /// The shells' children that are signalled, or have descendants that are.
    programs: BTreeSet<Pid>,
}

impl HeldShells {
    /// `catchers` are indexes into the tree. `None` if no shell waits for one of them.
    pub fn suspend(tree: &[TreeProcess], catchers: &[usize]) -> Option<Self> {
        // A shell that collects output would block the program.
        let collects_output = |shell: &TreeProcess| {
            let mut read = shell.read_pipes.iter().chain(&shell.stdin_pipe);
            read.any(|pipe| tree.iter().any(|process| process.write_pipes.contains(pipe)))
        };
        let mut shells = BTreeSet::new();
        let mut programs = BTreeSet::new();
        for catcher in catchers {
            for child in std::iter::successors(Some(&tree[*catcher]), |process| Some(&tree[process.parent?]))
            {
                let parent = child.parent.map(|at| &tree[at]);
                if let Some(shell) = parent
                    .filter(|parent| parent.is_shell && !parent.survives_signal && !collects_output(parent))
                {
                    shells.insert(shell.pid);
                    programs.insert(child.pid);
                }
            }
        }
        let held = Self { programs: &programs - &shells, shells };
        held.signal(SIGSTOP);
        if held.programs.is_empty() { None } else { Some(held) }
    }

    /// A suspended shell reaps no children, so their status can be read.
    pub fn program_state(&self) -> ProgramState {
        let statuses: Option<Vec<_>> = self.programs.iter().map(|pid| proc_stat::wait_status(*pid)).collect();
        // A launcher passes on a rank's SIGKILL as an exit status.
        let is_killed = |status: &i32| status & 0x7f != 0 || status >> 8 == 128 + nix::libc::SIGKILL;
        match statuses {
            None => ProgramState::Running,
            Some(statuses) if statuses.iter().any(is_killed) => ProgramState::Killed,
            Some(_) => ProgramState::Exited,
        }
    }

    pub fn terminate(self) {
        self.signal(SIGTERM);
    }

    fn signal(&self, signal: i32) {
        // A shell may have been killed meanwhile.
        self.shells.iter().for_each(|pid| _ = signal_process(*pid, signal as u8));
    }
}

impl Drop for HeldShells {
    fn drop(&mut self) {
        self.signal(SIGCONT);
    }
}
