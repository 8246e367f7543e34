//! A site of two hosts, both of which are nodes. The test starts their dcds.

use super::site::MultiUserSite;
use dc_integration::hosts::HostProcess;

/// Installs the site, starts its scheduler, and lets the nodes join.
pub fn join_two_nodes(what: &str) -> Option<MultiUserSite> {
    let mut site = MultiUserSite::installed(what, 2)?;
    let config = format!(
        "[scheduler]\naddress = \"{}:7700\"\nusers = \"everyone\"\nlisten = \"*:7700\"\n\
         [node]\nexec = \"/usr/local/libexec/dc/dc-exec\"\nlisten = \"*:7701\"\n",
        site.host().name()
    );
    for host in site.net.hosts() {
        std::fs::write(host.outside_path("/etc/dc/dc.toml"), &config).unwrap();
        let links = "for name in srun salloc sbatch; do ln -s dcrun /usr/local/bin/$name; done";
        let _ = host.sh(links).run().assert_status(0);
    }
    let _ = site.as_user("dc", "dcsched").args("init /var/lib/dc/scheduler").run().assert_status(0);
    site.start_dcsched();
    for index in 0..2 {
        let token = site.as_user("root", "dcsched").args("token").run().assert_status(0).stdout;
        let _ = site.as_user_on(index, "root", "dcd").args("join").arg(token.trim()).run().assert_status(0);
    }
    Some(site)
}

pub fn start_dcd(site: &MultiUserSite, index: usize) -> HostProcess {
    site.as_user_on(index, "dc", "env").args("DC_GPU_ROOT=/run/gpus dcd").start()
}

#[test]
fn user_without_a_key_keeps_an_allocation_across_a_restart_of_the_scheduler() {
    let Some(mut site) = join_two_nodes("salloc across a restart") else { return };
    let _dcds = [start_dcd(&site, 0), start_dcd(&site, 1)];
    site.wait_for_nodes(2);
    let script = "echo granted; until [ -e end ]; do sleep 0.05; done";
    let salloc = site.as_user("ann", "salloc").args("-N 2 sh -c").arg(script).start();
    salloc.wait_for_stdout("granted");
    site.kill_dcsched();
    let said = site.as_user("ann", "dcqueue").run().stderr;
    assert!(said.contains("listens") && !said.contains("key"), "{said}");
    site.start_dcsched();
    site.wait_for_nodes(2);
    std::fs::write(site.host().outside_path("/home/ann/end"), "").unwrap();
    let ended = salloc.finish().assert_status(0);
    assert_eq!(site.as_user("ann", "dcqueue").args("-h").run().stdout, "", "{}", ended.stderr);
}
