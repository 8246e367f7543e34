//! MPI programs, with MPICH and Open MPI.

mod arrays;
mod containers;
mod dynamic_processes;
mod external_launcher;
mod hangs;
mod launcher_lines;
mod mpirun_options;
mod one_machine;
mod restart_files;
mod several_hosts;
mod shallow;
mod torch;
