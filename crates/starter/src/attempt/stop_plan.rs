//! Decides which processes of an attempt get the stop signal. The signal must reach a program behind any wrappers, and
//! must not kill what that program needs during its grace period: the reader of its output, or its MPI launcher. No
//! I/O.

use dc_host::process::tree::TreeProcess;
use nix::unistd::Pid;

/// Name prefixes of MPI launchers and their daemons. These kill their ranks a second after a signal, or after the end
/// of one rank.
const MPI_LAUNCHER_PREFIXES: [&str; 8] =
    ["mpirun", "mpiexec", "orterun", "prterun", "orted", "prted", "hydra_pmi_proxy", "pmi_proxy"];

/// Names of programs that forward a stop signal to their children. An MPI launcher among the children would cut its
/// ranks' grace period short.
const SIGNAL_FORWARDING_PROGRAMS: [&str; 3] = ["timeout", "make", "gmake"];

#[must_use]
pub fn is_mpi_launcher(process_name: &str) -> bool {
    MPI_LAUNCHER_PREFIXES.iter().any(|name| process_name.starts_with(name))
}

/// Names of pipeline programs that buffer data until their input ends. They catch a signal only to clean up, and then
/// die of it.
const BUFFERING_FILTER_PROGRAMS: [&str; 9] =
    ["gzip", "pigz", "bzip2", "pbzip2", "lbzip2", "xz", "zstd", "lz4", "sort"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProcessStopAction {
    Signal,
    /// Send no signal: the process ends after the one that it serves, or its parent forwards the signal.
    Spare,
    /// Suspend the process, and signal it when the programs have ended. For a wrapper between a launcher and its
    /// program, one that would signal the launcher, or one that collects a program's output.
    Suspend,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StopPlan {
    /// The action for each process of the tree.
    pub process_actions: Vec<ProcessStopAction>,
    /// The programs whose end is awaited before their suspended wrapper processes are signalled.
    pub awaited_programs: Vec<Pid>,
}

impl StopPlan {
    /// Plans the stop of a process tree; `group` is the rank's process group.
    #[must_use]
    pub fn new(tree: &[TreeProcess], group: Pid) -> Self {
        let is_filter = |at: usize| BUFFERING_FILTER_PROGRAMS.contains(&&*tree[at].name);
        let survives = |at: usize| tree[at].survives_signal && !is_filter(at);
        let ancestors = |at: usize| std::iter::successors(tree[at].parent, |at| tree[*at].parent);
        let mut is_launcher = vec![false; tree.len()];
        let mut has_children = vec![false; tree.len()];
        for at in tree.iter().filter_map(|process| process.parent) {
            is_launcher[at] = is_mpi_launcher(&tree[at].name);
            has_children[at] = true;
        }
        // `cat FIFO` reads a pipe that is not its standard input. A parent that does so collects its child's output.
        let is_fed_by = |at: usize, writer: &TreeProcess| {
            let opened = tree[at].read_pipes.iter().filter(|_| !has_children[at] && !tree[at].is_shell);
            writer.pid != tree[at].pid
                && tree[at].stdin_pipe.iter().chain(opened).any(|pipe| writer.write_pipes.contains(pipe))
        };
        let is_launched = |at: usize| ancestors(at).any(|at| is_launcher[at]);

        let mut forwards_to_launcher = vec![false; tree.len()];
        for at in (0..tree.len()).filter(|at| is_launcher[*at]).flat_map(ancestors) {
            forwards_to_launcher[at] = SIGNAL_FORWARDING_PROGRAMS.contains(&&*tree[at].name);
        }

        // A program that handles the signal is responsible for its children outside the rank's group, as timeout(1)
        // is. Shells forward no signals.
        let passes_on =
            |at: usize| survives(at) && !tree[at].is_shell && !is_launcher[at] && !forwards_to_launcher[at];
        // A launcher puts its ranks into groups of their own, of which the programs above it know nothing.
        let is_reached = |at: usize| {
            let above: Vec<_> = ancestors(at).collect();
            let known = above.iter().position(|at| is_launcher[*at] && tree[*at].group == group);
            tree[at].group == group || !above[..known.unwrap_or(above.len())].iter().any(|at| passes_on(*at))
        };
        let action = |at| {
            if is_reached(at) && !is_launcher[at] {
                ProcessStopAction::Signal
            } else {
                ProcessStopAction::Spare
            }
        };
        let mut process_actions: Vec<_> = (0..tree.len()).map(action).collect();

        let survivors = || (0..tree.len()).filter(|at| survives(*at));
        let mut writers: Vec<usize> = survivors().collect();
        while let Some(writer) = writers.pop() {
            for at in (0..tree.len()).filter(|at| !survives(*at)) {
                let is_fed = is_fed_by(at, &tree[writer]);
                let is_ranks_input = is_launcher[writer] && is_launched(at);
                if is_fed && !is_ranks_input && process_actions[at] == ProcessStopAction::Signal {
                    process_actions[at] = ProcessStopAction::Spare;
                    writers.push(at);
                }
            }
        }

        // A writer that dies of the signal ends the filter's input, and the filter then writes what it holds.
        for at in (0..tree.len()).filter(|at| is_filter(*at)) {
            if tree.iter().any(|writer| is_fed_by(at, writer)) {
                process_actions[at] = ProcessStopAction::Spare;
            }
        }

        let mut awaited_programs = Vec::new();
        for program in survivors().filter(|at| !is_launcher[*at] && !forwards_to_launcher[*at]).rev() {
            if process_actions[program] == ProcessStopAction::Suspend {
                continue;
            }
            // The program's output may pass through filters first.
            let filter = |at: &usize| {
                let printed = tree[*at].stdout_pipe?;
                (0..tree.len()).find(|next| {
                    tree[*next].stdin_pipe == Some(printed)
                        && process_actions[*next] == ProcessStopAction::Spare
                })
            };
            // A rank's output leaves through its launcher.
            let writers = std::iter::once(program).chain(ancestors(program).filter(|at| is_launcher[*at]));
            let lasts = writers
                .filter_map(|writer| std::iter::successors(Some(writer), filter).take(tree.len()).last());
            let outputs: Vec<_> = lasts.filter_map(|last| tree[last].stdout_pipe).collect();
            let collects = |at: usize| {
                let feeds =
                    matches!(tree[program].stdin_pipe, Some(pipe) if tree[at].write_pipes.contains(&pipe));
                !survives(at) && !feeds && outputs.iter().any(|pipe| tree[at].read_pipes.contains(pipe))
            };
            let wrappers = ancestors(program).filter(|at| {
                is_launched(*at) && !is_launcher[*at] && !passes_on(*at)
                    || is_launched(program) && forwards_to_launcher[*at]
                    || collects(*at)
            });
            let wrappers: Vec<_> =
                wrappers.filter(|at| process_actions[*at] != ProcessStopAction::Spare).collect();
            awaited_programs.extend(wrappers.first().map(|_| tree[program].pid));
            wrappers.into_iter().for_each(|at| process_actions[at] = ProcessStopAction::Suspend);
        }
        Self { process_actions, awaited_programs }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each process is `NAME[!] PARENT GROUP [<PIPE] [>PIPE] [$PIPE]`, with `!` if it survives the signal; its pid is
    /// its index, its first `>` is its standard output, and `$` is another pipe that it reads. Returns the exceptions:
    /// `-NAME` if spared, `~NAME` if suspended, `+NAME` if awaited.
    fn describe_plan(processes: &str) -> String {
        let process = |(at, line): (usize, &str)| {
            let words: Vec<_> = line.split_whitespace().collect();
            let pipes =
                |sign| words.iter().filter_map(move |word| Some((0, word.strip_prefix(sign)?.parse().ok()?)));
            TreeProcess {
                pid: Pid::from_raw(at as i32),
                parent: words[1].parse().ok(),
                group: Pid::from_raw(words[2].parse().unwrap()),
                name: words[0].trim_end_matches('!').to_owned(),
                is_shell: words[0].starts_with("sh"),
                survives_signal: words[0].ends_with('!'),
                stdin_pipe: pipes('<').next(),
                write_pipes: pipes('>').collect(),
                stdout_pipe: pipes('>').next(),
                read_pipes: pipes('$').collect(),
            }
        };
        let tree: Vec<_> = processes.split(',').enumerate().map(process).collect();
        let plan = StopPlan::new(&tree, Pid::from_raw(0));
        let word = |(process, action): (&TreeProcess, &ProcessStopAction)| match action {
            ProcessStopAction::Spare => Some(format!("-{}", process.name)),
            ProcessStopAction::Suspend => Some(format!("~{}", process.name)),
            ProcessStopAction::Signal => {
                plan.awaited_programs.contains(&process.pid).then(|| format!("+{}", process.name))
            }
        };
        tree.iter().zip(&plan.process_actions).filter_map(word).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn stop_signal_reaches_program_and_spares_its_helpers() {
        for (processes, expected) in [
            ("sh - 0, sh 0 0, model! 1 0", ""),
            ("sh - 0, model! 0 0 >1, grep 0 0 <1 >2, tee 0 0 <2", "-grep -tee"),
            ("sh - 0 $1, model! 0 0 >1", "~sh +model"),
            ("sh - 0 $2, model! 0 0 >1, tail 0 0 <1 >2", "~sh +model -tail"),
            ("python - 0 >2 $1, worker! 0 0 <2 >1", ""),
            ("sh - 0 $1, model 0 0 >1", ""),
            ("sh - 0, model 0 0 >1, tee 0 0 <1", ""),
            ("sh - 0, model! 0 0 >1, gzip! 0 0 <1 >2, tee 0 0 <2", "-gzip -tee"),
            ("sh - 0, model 0 0 >1, xz! 0 0 <1", "-xz"),
            ("sh - 0, gzip! 0 0 >1, model 0 0 <1", ""),
            ("sh - 0, sort! 0 0 <1", ""),
            ("sh - 0, cat 0 0 >1, model! 0 0 <1", ""),
            ("sh! - 0, timeout! 0 1, model! 1 1", "-model"),
            ("sh - 0, sh 0 1, model! 1 1", ""),
            ("sh - 0, dcrun! 0 0, dc-starter! 1 2, model 2 3", "-dc-starter -model"),
            ("sh - 0, mpirun! 0 0", ""),
            ("python! - 0, sh 0 0, mpirun! 1 0, model! 2 3", "-mpirun"),
            ("make! - 0, mpirun! 0 0, model! 1 2", "~make -mpirun +model"),
            ("make! - 0, mpirun! 0 0, model 1 2", "-mpirun"),
            ("python - 0 $1, mpirun! 0 0 >1, model! 1 2 >2", "~python -mpirun +model"),
            ("sh - 0, timeout! 0 1, mpirun! 1 1, model! 2 3", "~timeout -mpirun +model"),
            ("dcrun! - 0, dc-starter! 0 1, mpirun! 1 2, model! 2 3", "-dc-starter -mpirun -model"),
            ("sh - 0, mpirun! 0 0 >1 >2, tee 0 0 <1, model 1 3 <2, srun! 1 0", "-mpirun -tee"),
            ("orted! - 0, sh! 0 1, time 1 1, model! 2 1 >1, tee 1 1 <1", "-orted ~sh ~time +model -tee"),
            ("mpiexec.hydra! - 0, hydra_pmi_proxy 0 1, sh 1 2, model 2 2", "-mpiexec.hydra -hydra_pmi_proxy"),
        ] {
            assert_eq!(describe_plan(processes), expected, "{processes}");
        }
    }
}
