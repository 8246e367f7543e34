//! dcrun on a cluster: nodes, faults, load, host files and the relay.

mod back_ends;
mod bad_disks;
mod basics;
mod continued_jobs;
mod effects;
mod exec_sessions;
mod failing_host;
mod faults;
mod follow;
mod host_events;
mod hostfile;
mod job_ends;
mod joining;
mod load;
mod map_reduce;
mod node_checks;
mod node_setup;
mod nodes;
mod one_user;
mod relay;
mod scheduler_kills;
mod syscalls;
mod test_hosts;
