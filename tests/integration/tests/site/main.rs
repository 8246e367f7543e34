//! A site: batch scripts, queues, accounting, preemption and several users.

mod accounting;
mod backup;
mod batch;
mod batch_hosts;
mod cron_days;
mod huge_array;
mod import;
mod logs;
mod naming;
mod power;
mod preemption;
mod queue_commands;
mod real_sites;
mod rules;
mod scripts;
mod simulate;
mod submit_filter;
mod sweeps;
mod two_users;
mod usage;
