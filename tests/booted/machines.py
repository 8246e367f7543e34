"""A head and a node under qemu, in a network namespace that has no way out. Nothing here knows dc.

All state is in files, so the machines outlive the command that boots them.
"""

import hashlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

SOURCES = Path(__file__).resolve().parent
# Emulation on a busy host is a hundred times slower than a real machine.
TIMEOUT_S = int(os.environ.get("DC_BOOTED_TIMEOUT", "600"))
SSH_OPTIONS = [
    "BatchMode=yes",
    "ConnectTimeout=60",
    "IdentitiesOnly=yes",
    "KexAlgorithms=curve25519-sha256",
    "LogLevel=error",
    "StrictHostKeyChecking=no",
    "UserKnownHostsFile=/dev/null",
]


class Failure(Exception):
    """A check does not hold, or a command has failed."""


def check(holds: bool, complaint: str) -> None:
    if not holds:
        raise Failure(complaint)


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not holds():
        check(time.monotonic() < deadline, f"waited {TIMEOUT_S} s until {what}")
        time.sleep(2)


def execute(*command: str | Path, stdin: bytes = b"") -> str:
    """Runs a command on this host, and returns its output."""
    what = f"{command[0]} ... {command[-1]}"
    try:
        ended = subprocess.run(command, input=stdin, capture_output=True, timeout=TIMEOUT_S)
    except subprocess.TimeoutExpired:
        raise Failure(f"{what}: no end after {TIMEOUT_S} s") from None
    output = ended.stdout.decode(errors="replace")
    errors = ended.stderr.decode(errors="replace")
    check(ended.returncode == 0, f"{what}: status {ended.returncode}\n{output}{errors}")
    return output.strip()


class Machine:
    """One machine, with two cores and 1 GiB for each NUMA node."""

    def __init__(self, name: str, number: int, numa_nodes: int, directory: Path, namespace: str) -> None:
        self.name = name
        self._number = number
        self._numa_nodes = numa_nodes
        self._namespace = namespace
        self._image = directory / "image"
        self._files = directory / "machines" / name
        self._console = directory / f"{name}.console"
        # The path of a socket must be short.
        self._ssh_socket = Path(f"/run/{namespace}-{name}")

    def _qemu_command(self, program: str) -> list[str]:
        usr = self._image / "qemu/usr"
        libraries = [usr / "lib/x86_64-linux-gnu", usr.parent / "lib/x86_64-linux-gnu"]
        loaders = [loader for place in libraries for loader in place.glob("ld-linux-*")]
        command = ["env", f"QEMU_MODULE_DIR={libraries[0]}/qemu", str(loaders[0])]
        return command + ["--library-path", ":".join(map(str, libraries)), f"{usr}/bin/{program}"]

    def _pid(self) -> int | None:
        try:
            pid = int((self._files / "pid").read_text())
            arguments = Path(f"/proc/{pid}/cmdline").read_bytes()
        except (OSError, ValueError):
            return None
        # Another process may have got the number.
        return pid if bytes(self._files / "disk") in arguments else None

    def is_on(self) -> bool:
        return self._pid() is not None

    def power_on(self) -> None:
        if self.is_on():
            return
        self._close_shared_login()
        disk = self._files / "disk"
        if not disk.exists():
            self._files.mkdir(parents=True, exist_ok=True)
            execute(*self._qemu_command("qemu-img"), "create", "-f", "qcow2", "-F", "raw", "-b", self._image / "disk", disk)
        kernel_line = f"root=/dev/vda rw console=ttyS0 quiet systemd.hostname={self.name} mitigations=off"
        # A machine that waits for the host's CPU must not take that for a fault of its own.
        kernel_line += " nowatchdog no_timer_check tsc=reliable systemd.service_watchdogs=no"
        qemu = self._qemu_command("qemu-system-x86_64")
        qemu += ["-L", f"{self._image}/qemu/usr/share/qemu", "-L", f"{self._image}/qemu/usr/share/seabios"]
        qemu += ["-nodefaults", "-display", "none", "-serial", f"file:{self._console}"]
        qemu += ["-machine", "q35", "-accel", "tcg,thread=single", "-cpu", "Westmere"]
        qemu += ["-m", f"{self._numa_nodes}G", "-smp", f"sockets={self._numa_nodes},cores=2,threads=1"]
        for index in range(self._numa_nodes):
            qemu += ["-object", f"memory-backend-ram,id=ram{index},size=1G"]
            qemu += ["-numa", f"node,memdev=ram{index},cpus={2 * index}-{2 * index + 1}"]
        qemu += ["-kernel", f"{self._image}/vmlinuz", "-initrd", f"{self._image}/initrd", "-append", kernel_line]
        qemu += ["-drive", f"if=virtio,file={disk}", "-device", "virtio-rng"]
        qemu += ["-netdev", f"tap,id=lan,ifname={self.name},script=no,downscript=no"]
        qemu += ["-device", f"virtio-net,netdev=lan,romfile=,mac=02:00:00:00:00:{self._number:02x}"]
        execute("ip", "netns", "exec", self._namespace, *qemu, "-daemonize", "-pidfile", self._files / "pid")

    def boot(self) -> None:
        def has_booted() -> bool:
            check(self.is_on(), f"{self.name} is off: see {self._console}")
            return self.succeeds("systemctl is-system-running --wait | grep -E 'running|degraded'")

        self.power_on()
        wait_until(f"{self.name} has booted", has_booted)

    def cut_power(self) -> None:
        """What the machine's kernel has not written to the disk is lost."""
        pid = self._pid()
        if pid is not None:
            os.kill(pid, signal.SIGKILL)
        wait_until(f"{self.name} is off", lambda: not self.is_on())
        self._close_shared_login()

    def shut_down(self) -> None:
        self.run("systemd-run --on-active 1 --timer-property AccuracySec=1 systemctl poweroff")
        wait_until(f"{self.name} has shut down", lambda: not self.is_on())

    def ssh_command(self, user: str) -> list[str]:
        """Root's commands share one login, because a login takes seconds. Other users log in and out each time."""
        options = list(SSH_OPTIONS)
        if user == "root":
            options += ["ControlMaster=auto", "ControlPersist=10m", f"ControlPath={self._ssh_socket}"]
        command = ["ip", "netns", "exec", self._namespace, "ssh", "-F", "none", "-i", f"{self._image}/ssh-key"]
        return command + [f"-o{option}" for option in options] + [f"{user}@10.67.0.{self._number}"]

    def _close_shared_login(self) -> None:
        subprocess.run([*self.ssh_command("root"), "-O", "exit"], capture_output=True)
        self._ssh_socket.unlink(missing_ok=True)

    def run(self, script: str, user: str = "root", stdin: bytes = b"") -> str:
        try:
            return execute(*self.ssh_command(user), f"set -e; {script}", stdin=stdin)
        except Failure as failure:
            raise Failure(f"{user}@{self.name}: {failure}") from None

    def succeeds(self, script: str, user: str = "root") -> bool:
        try:
            self.run(script, user)
        except Failure:
            return False
        return True

    def expect(self, script: str, wanted: str, user: str = "root") -> None:
        output = self.run(script, user)
        check(output == wanted, f"{user}@{self.name}: {script}: printed {output!r} instead of {wanted!r}")

    def wait_for(self, script: str) -> None:
        wait_until(f"this succeeds on {self.name}: {script}", lambda: self.succeeds(script))

    def upload(self, file: Path, target: str) -> None:
        self.run(f"rm -f {target}; cat >{target}; chmod 755 {target}; sync", stdin=file.read_bytes())


class Network:
    """The two machines, their image and the bridge between them."""

    def __init__(self, directory: Path, suite: str) -> None:
        self._directory = directory
        self._suite = suite
        self._namespace = "dc-booted-" + hashlib.sha256(bytes(directory)).hexdigest()[:8]
        self.head = Machine("head", 2, 1, directory, self._namespace)
        self.node = Machine("n1", 3, 2, directory, self._namespace)
        self.machines = [self.head, self.node]

    def exists(self) -> bool:
        return Path("/run/netns", self._namespace).exists()

    def build_image(self) -> None:
        image = self._directory / "image"
        if not image.exists():
            status = subprocess.call(["nice", SOURCES / "make-image", self._suite, image])
            check(status == 0, "the image cannot be built")

    def boot(self) -> None:
        """Boots the machines that are off."""
        self.build_image()
        if not self.exists():
            lines = ["link add lan up type bridge", "address add 10.67.0.1/24 dev lan", "link set lo up"]
            for machine in self.machines:
                lines += [f"tuntap add {machine.name} mode tap", f"link set {machine.name} up master lan"]
            execute("ip", "netns", "add", self._namespace)
            execute("ip", "-netns", self._namespace, "-batch", "-", stdin="\n".join(lines).encode())
        for machine in self.machines:
            machine.power_on()
        for machine in self.machines:
            machine.boot()

    def destroy(self) -> None:
        """Deletes the machines with their disks. The image and the logs stay."""
        for machine in self.machines:
            machine.cut_power()
        if self.exists():
            execute("ip", "netns", "delete", self._namespace)
        shutil.rmtree(self._directory / "machines", ignore_errors=True)
