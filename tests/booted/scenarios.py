"""The events that a cluster goes through. Each scenario can run alone, or after any other."""

import os
import time
from collections.abc import Callable

from cluster import Cluster, install_package
from jobs import Job, MpiJob, nothing_is_lost
from machines import Machine, check

OUTAGE_S = int(os.environ.get("DC_BOOTED_OUTAGE", "300"))
JOBS_GROUP = "/sys/fs/cgroup/system.slice/dc-jobs.service"
SHOW_REMOVE_IPC = "busctl get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager RemoveIPC"


def job_on_node(cluster: Cluster) -> MpiJob:
    return MpiJob(cluster.head, "ann", "-w n1 --mem 300M")


def job_on_both(cluster: Cluster) -> MpiJob:
    return MpiJob(cluster.head, "ann", "-N 2 --mem 200M")


def main_pids(machine: Machine, units: str) -> set[str]:
    pids = set(machine.run(f"systemctl show --value --property MainPID {units}").split())
    check("0" not in pids, f"not all of {units} run on {machine.name}")
    return pids


def check_host_settings(machine: Machine) -> None:
    machine.expect(SHOW_REMOVE_IPC, "b false")
    machine.expect(f"cat {JOBS_GROUP}/memory.low", "max")
    machine.run(f"grep -vx 0 {JOBS_GROUP}/../memory.low")
    machine.run(f"grep -w pids {JOBS_GROUP}/cgroup.subtree_control")
    machine.run("test -u /usr/libexec/dc/dc-exec")
    machine.run("sbatch --version", user="ann")


def install(cluster: Cluster) -> None:
    cluster.set_up(cluster.package())
    check_host_settings(cluster.node)
    cluster.node.expect("stat --file-system --format %T /home", "nfs")
    cluster.node.run("systemctl reload apparmor")
    if cluster.node.succeeds("test -e /etc/apparmor.d/abi/4.0"):
        cluster.node.run("grep dc-starter /sys/kernel/security/apparmor/profiles")
    crontab = b"PATH=/usr/bin:/bin\n* * * * * crontab -r; sbatch -o by-cron --mem 100M --wrap 'echo ran'\n"
    cluster.head.run("rm -f by-cron; crontab -", user="bob", stdin=crontab)
    with nothing_is_lost(cluster.head, running=[job_on_both(cluster)], restarting=[]):
        cluster.head.wait_for("grep -x ran /home/bob/by-cron")


def logout(cluster: Cluster) -> None:
    cluster.ensure_set_up()
    with nothing_is_lost(cluster.head, running=[job_on_node(cluster)], restarting=[]):
        script = """set -e; file=$(mktemp -p /dev/shm); semaphore=$(ipcmk -S 1); echo made
            until grep -q yes finish; do sleep 2; done
            rm $file; ipcrm -s ${semaphore##* }"""
        owner = Job(cluster.head, "ann", "-w n1 --mem 100M", script)
        owner.wait_for_output("made")
        cluster.node.run("loginctl show-user ann", user="ann")
        cluster.node.wait_for("! loginctl show-user ann")
        owner.tell_to_finish()
        owner.wait_for_end()


def head_power_cut(cluster: Cluster) -> None:
    cluster.ensure_set_up()
    with nothing_is_lost(cluster.head, running=[job_on_node(cluster)], restarting=[job_on_both(cluster)]):
        cluster.head.cut_power()
        cluster.head.boot()
        cluster.wait_for_nodes()


def node_power_cut(cluster: Cluster) -> None:
    cluster.ensure_set_up()
    with nothing_is_lost(cluster.head, running=[], restarting=[job_on_node(cluster), job_on_both(cluster)]):
        cluster.node.cut_power()
        cluster.node.boot()
        cluster.wait_for_nodes()
        check_host_settings(cluster.node)


def shutdown(cluster: Cluster) -> None:
    cluster.ensure_set_up()
    with nothing_is_lost(cluster.head, running=[], restarting=[job_on_node(cluster)]):
        # One script dies of systemd's signal, and the other answers it with status 0.
        wait = "echo waits; until grep -q yes finish; do sleep 2; done; echo finished"
        scripts = [Job(cluster.head, "bob", "-w n1 --mem 100M", trap + wait) for trap in ["", "trap 'exit 0' TERM; "]]
        for script in scripts:
            script.wait_for_output("waits")
        cluster.node.shut_down()
        cluster.node.boot()
        for script in scripts:
            script.tell_to_finish()
            script.wait_for_output("finished")
            script.wait_for_end()


def nfs_outage(cluster: Cluster) -> None:
    cluster.ensure_set_up()
    with nothing_is_lost(cluster.head, running=[job_on_node(cluster)], restarting=[]):
        writer = Job(cluster.head, "bob", "-w n1 -c 2 --mem 100M", "echo writes; while sleep 1; do date >>log; done")
        writer.wait_for_output("writes")
        cluster.head.run("systemctl stop nfs-server")
        try:
            end = time.monotonic() + OUTAGE_S
            time.sleep(OUTAGE_S / 4)
            cluster.node.run("systemctl restart dcd")
            cluster.wait_for_nodes()
            writer.check(not writer.has_ended(), "has not waited for the server")
            writer.cancel()
            # This job needs the writer's cores, and no home. A shell looks at the directory in PWD.
            Job(cluster.head, "bob", "-w n1 -c 2 --mem 100M -D /tmp --export PWD=/tmp -o /dev/null", "true").wait_for_end()
            time.sleep(max(0, end - time.monotonic()))
        finally:
            cluster.head.run("systemctl start nfs-server")
        writer.wait_for_end("cancelled")
    cluster.node.expect("cd $(mktemp -d -p ~); dcrun --local -q -n 1 true 2>&1; ls -A", "", user="ann")


def memory(cluster: Cluster) -> None:
    cluster.ensure_set_up()
    daemons = main_pids(cluster.node, "dcd ssh")
    # The kernel alone would kill the largest process, which is a rank that stays within its booking.
    booked = MpiJob(cluster.head, "ann", "-w n1 --mem 700M", rank_megabytes=200)
    with nothing_is_lost(cluster.head, running=[booked], restarting=[]):
        # At a reload systemd writes its own limits into the groups of its units again.
        cluster.node.run("systemctl daemon-reload")
        # Each dd keeps its buffer, because nothing reads its output.
        script = "for _ in $(seq 60); do dd if=/dev/zero bs=50M count=1 | sleep 3600 & sleep 0.5; done; wait"
        Job(cluster.head, "bob", "-w n1", script).wait_for_end("out-of-memory")
    check(main_pids(cluster.node, "dcd ssh") == daemons, "a service of the node was restarted")


def shared_memory(cluster: Cluster) -> None:
    cluster.ensure_set_up()
    for launcher in ["", "srun"]:
        # dc leaves a directory, and no kill frees it. The second run of the script removes it.
        Job(cluster.head, "ann", "-w n1", "mkdir /dev/shm/full; fallocate -l 900M /dev/shm/full/file").wait_for_end()
        script = f"mkdir began || rm -r /dev/shm/full; {launcher} dd if=/dev/zero of=/dev/null bs=1000M count=1; echo done"
        booked = Job(cluster.head, "ann", "-w n1 --mem 1200M", script)
        booked.wait_for_end()
        booked.wait_for_output("the node ran out of memory")
        booked.wait_for_output("1+0 records out")


def fork_bomb(cluster: Cluster) -> None:
    cluster.ensure_set_up()
    with nothing_is_lost(cluster.head, running=[job_on_node(cluster)], restarting=[]):
        # The job inherits the head's soft limit of processes, which is below the job's bound.
        bomb = Job(cluster.head, "bob", "-w n1", "bash -c 'ulimit -S -u hard; exec fork_bomb --in-a-test-machine'")
        bomb.wait_for_output("fork is refused")
        # The job's own bound must have stopped it, and not one of its user or of the machine.
        cluster.node.run(f"grep -r --include pids.events '^max [1-9]' {JOBS_GROUP}")
        cluster.node.run("/bin/true", user="ann")
        Job(cluster.head, "ann", "-w n1 --mem 100M", "srun true").wait_for_end()
        bomb.cancel()
        bomb.wait_for_end("cancelled")
        cluster.node.wait_for("! pgrep -x fork_bomb")


def upgrade(cluster: Cluster) -> None:
    package = cluster.package()
    cluster.set_up(package)
    with nothing_is_lost(cluster.head, running=[job_on_node(cluster), job_on_both(cluster)], restarting=[]):
        for machine, units in [(cluster.head, "dcsched dcd"), (cluster.node, "dcd")]:
            before = main_pids(machine, units)
            install_package(machine, package)
            cluster.wait_for_nodes()
            check(before.isdisjoint(main_pids(machine, units)), f"an old daemon runs on {machine.name}")
            check_host_settings(machine)


def purge_and_check(machine: Machine) -> None:
    machine.run("dpkg --purge dcrun")
    machine.expect("pgrep -l '^(dcd|dcsched|dc-starter|dcrun|counter)$' || :", "")
    machine.expect("systemctl list-units --all --no-legend 'dc*'", "")
    machine.expect("find /etc/systemd /run/systemd/system /etc/apparmor.d/ -maxdepth 3 -regex '.*[/-]dc\\([-.ds].*\\)?'", "")
    machine.expect("find /usr/bin -lname '*/dc/*'", "")
    machine.run("! grep dc-exec /var/lib/dpkg/statoverride /etc/pam.d/sshd")
    machine.run(f"test ! -e {JOBS_GROUP}")
    machine.expect(SHOW_REMOVE_IPC, "b true")
    machine.expect("id -un", "bob", user="bob")


def purge(cluster: Cluster) -> None:
    package = cluster.package()
    cluster.ensure_set_up()
    cluster.mark_as_changed()
    pam_file = cluster.node.run("cat /etc/pam.d/sshd")
    cluster.node.run("dc-setup ssh")
    check(not cluster.node.succeeds("true", user="bob"), "bob can log in without a job")
    # The job begins on the node, and has to move to the head.
    cluster.head.run("dcctl drain head")
    with nothing_is_lost(cluster.head, running=[], restarting=[MpiJob(cluster.head, "ann", "--mem 300M")]):
        purge_and_check(cluster.node)
        cluster.node.expect("cat /etc/pam.d/sshd", pam_file)
        purge_and_check(cluster.head)
        install_package(cluster.head, package)
        cluster.head.run(cluster.head.run("dc-setup head"))
        cluster.head.run("dcctl resume head")


SCENARIOS: dict[str, Callable[[Cluster], None]] = {
    "install": install,
    "logout": logout,
    "head-power-cut": head_power_cut,
    "node-power-cut": node_power_cut,
    "shutdown": shutdown,
    "nfs-outage": nfs_outage,
    "memory": memory,
    "shared-memory": shared_memory,
    "fork-bomb": fork_bomb,
    "purge": purge,
    "upgrade": upgrade,
}
