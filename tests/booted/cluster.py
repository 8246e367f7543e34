"""dc on the booted machines, installed as dc-setup(8) says. The head is a node too."""

import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from machines import SOURCES, Failure, Machine, Network, execute, wait_until

# This file exists on the head while the cluster is as the package under test sets it up.
STANDARD_MARK = "/root/standard-cluster"


def install_package(machine: Machine, package: Path) -> None:
    machine.upload(package, "/root/dcrun.deb")
    machine.run("dpkg -i /root/dcrun.deb")


class Cluster:
    def __init__(self, network: Network, package: Path | None) -> None:
        self.head = network.head
        self.node = network.node
        self.machines = network.machines
        self._package = package

    def package(self) -> Path:
        if self._package is None:
            raise Failure("dc has to be installed: name its package with --package")
        return self._package

    def set_up(self, package: Path) -> None:
        """Makes a new cluster in place of any earlier one."""

        def install_anew(machine: Machine) -> None:
            machine.run("dpkg --purge dcrun; rm -rf /etc/dc /var/lib/dc")
            install_package(machine, package)

        self.mark_as_changed()
        with ThreadPoolExecutor() as pool:
            list(pool.map(install_anew, self.machines))
        self.head.run("rm -rf /home/*/.config/dc /home/*/.local")
        lines = self.head.run("dc-setup head --nodes 2").splitlines()
        for machine, line in zip(self.machines, lines, strict=True):
            machine.run(line)
        self._install_programs(package)
        self.wait_for_nodes()
        if package == self._package:
            self.head.run(f"touch {STANDARD_MARK}; sync")

    def _install_programs(self, package: Path) -> None:
        with tempfile.TemporaryDirectory() as directory:
            execute("dpkg-deb", "--extract", package, directory)
            library = [f"-I{directory}/usr/include", f"-L{directory}/usr/lib", "-ldcspool"]
            execute("mpicc.mpich", "-Wall", "-Werror", "-o", f"{directory}/counter", SOURCES / "counter.c", *library)
            execute("cc", "-Wall", "-Werror", "-static", "-o", f"{directory}/fork_bomb", SOURCES / "fork_bomb.c")
            for machine in self.machines:
                for program in ["counter", "fork_bomb"]:
                    machine.upload(Path(directory, program), f"/usr/local/bin/{program}")

    def mark_as_changed(self) -> None:
        """The next scenario will make a new cluster."""
        self.head.run(f"rm -f {STANDARD_MARK}")

    def ensure_set_up(self) -> None:
        """Reuses the cluster if it can. A package that it does not have yet is installed as an upgrade."""
        if not self.head.succeeds(f"test -e {STANDARD_MARK}"):
            self.set_up(self.package())
        elif self._package is not None:
            checksum = execute("cksum", stdin=self._package.read_bytes())
            for machine in self.machines:
                if machine.run("cksum </root/dcrun.deb") != checksum:
                    install_package(machine, self._package)
        self.wait_for_nodes()

    def has_both_nodes(self) -> bool:
        return self.head.succeeds("test $(dcinfo -h -t up -o name | wc -l) = 2")

    def wait_for_nodes(self) -> None:
        wait_until("both nodes are up", self.has_both_nodes)

    def cancel_jobs(self) -> None:
        self.head.succeeds("dccancel -u ann || :; dccancel -u bob")
