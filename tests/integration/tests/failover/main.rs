//! Keeping a site in service: fail-over with etcd, the search for the leader, alarms, and the move from Slurm.

mod alarms;
mod leader_search;
mod manual_page;
mod migration;
mod three_heads;
