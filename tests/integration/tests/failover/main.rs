//! Fail-over between three heads with a real etcd, on virtual hosts. The evidence is what jobs write themselves, the
//! replies that commands got, and the members' files.

mod alarms;
mod leader_search;
mod manual_page;
mod three_heads;
