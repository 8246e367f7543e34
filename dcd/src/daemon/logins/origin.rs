//! Chooses among a user's jobs on this node by where the login comes from, so that the ranks which a job starts by ssh
//! stay in that job.

use dc_model::cluster::node_jobs::JobOnNode;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::mpsc;
use std::time::Instant;

/// Prefers the job whose number `ask` gets from the node at `origin`, then a job whose script runs there, then one that
/// has that node, and among equals the newest, which is the last. The search ends at `deadline`, so that a silent node or
/// name server keeps nobody out.
pub(super) fn calling_job(
    mut jobs: Vec<JobOnNode>,
    origin: String,
    ask: impl FnOnce(&str) -> Option<u64> + Send + 'static,
    deadline: Instant,
) -> Option<JobOnNode> {
    if jobs.len() < 2 || origin.is_empty() {
        return jobs.pop();
    }
    let mut best = jobs.last().cloned();
    let (sender, receiver) = mpsc::channel();
    let search = move || {
        let origin = look_up((origin.as_str(), 0));
        let is_origin = |address: &String| {
            Instant::now() < deadline && look_up(address.as_str()).iter().any(|ip| origin.contains(ip))
        };
        let among_first = |count| jobs.iter().rfind(|job| job.addresses.iter().take(count).any(is_origin));
        let Some(likely) = among_first(1).or_else(|| among_first(usize::MAX)) else { return };
        // The login may have stopped waiting.
        let _ = sender.send(likely.clone());
        if let Some(address) = likely.addresses.iter().find(|address| is_origin(address))
            && let Some(number) = ask(address)
            && let Some(job) = jobs.iter().find(|job| job.number == number)
        {
            let _ = sender.send(job.clone());
        }
    };
    // Without a thread the sender is dropped, which ends the wait.
    let _ = std::thread::Builder::new().name("login-origin".to_owned()).spawn(search);
    while let Ok(better) = receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        best = Some(better);
    }
    best
}

fn look_up(address: impl ToSocketAddrs) -> Vec<IpAddr> {
    address.to_socket_addrs().into_iter().flatten().map(|found| found.ip().to_canonical()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn login_joins_a_job_of_the_node_that_it_comes_from() {
        let job = |id, hosts: &[u8]| {
            let addresses = hosts.iter().map(|host| format!("127.0.0.{host}:7701")).collect();
            JobOnNode { id, number: id, addresses, ..JobOnNode::default() }
        };
        let jobs = vec![job(1, &[1, 3, 9]), job(2, &[2, 1, 3, 9]), job(3, &[9])];
        let deadline = Instant::now() + Duration::from_secs(60);
        for (origin, id) in [("127.0.0.1", 1), ("::ffff:127.0.0.3", 2), ("127.0.0.7", 3), ("", 3)] {
            assert_eq!(
                calling_job(jobs.clone(), origin.to_owned(), |_| None, deadline).unwrap().id,
                id,
                "{origin}"
            );
        }
        // Job 8 is not among the user's jobs on this node.
        for (answer, id) in [(1, 1), (8, 2)] {
            let ask = move |address: &str| (address == "127.0.0.3:7701").then_some(answer);
            assert_eq!(calling_job(jobs.clone(), "127.0.0.3".to_owned(), ask, deadline).unwrap().id, id);
        }
    }
}
