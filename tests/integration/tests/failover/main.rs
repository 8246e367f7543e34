//! Keeping a site in service: fail-over with etcd, the search for the leader, and alarms.

mod alarms;
mod leader_search;
mod manual_page;
mod three_heads;
