#!/usr/bin/env python3
"""Tests dc's Debian package on a booted head and node. See "Booted machines" in docs/testing.md."""

import argparse
import os
import platform
import shutil
import signal
import subprocess
import sys
import time
import traceback
from pathlib import Path

from cluster import Cluster, install_package
from machines import SOURCES, Failure, Network, check
from scenarios import SCENARIOS

SUITES = {"12": "bookworm", "13": "trixie"}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    test = commands.add_parser("test", help="run scenarios; machines that were up before stay up")
    test.add_argument("--package", type=Path, help="the package under test; by default the installed one, where that is enough")
    test.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"by default all: {', '.join(SCENARIOS)}")
    commands.add_parser("check", help="say what this host lacks")
    commands.add_parser("image", help="build the image, unless it exists")
    commands.add_parser("up", help="boot the machines that are off")
    commands.add_parser("down", help="delete the machines, and keep the image")
    install = commands.add_parser("install", help="install a package on both machines, over the one that they have")
    install.add_argument("package", type=Path)
    ssh = commands.add_parser("ssh", help="run a command or a shell on a machine")
    ssh.add_argument("login", metavar="[USER@]MACHINE", help="root, ann or bob, on head or n1")
    ssh.add_argument("words", nargs=argparse.REMAINDER)
    return parser.parse_args()


def check_host() -> None:
    check(os.geteuid() == 0, "the machines need root")
    check(platform.machine() == "x86_64", "the machines need an x86-64 host")
    check(Path("/dev/net/tun").exists(), "the machines need /dev/net/tun")
    for program in ["mmdebstrap", "mkfs.ext4", "systemctl", "ip", "ssh", "mpicc.mpich"]:
        check(shutil.which(program) is not None, f"the machines need {program}: see tools/deps --for trust")


def recover(network: Network, cluster: Cluster, log_prefix: Path) -> None:
    """Saves the journals after a failure, and keeps the failure from spoiling the next scenario."""
    for machine in network.machines:
        log = Path(f"{log_prefix}.{machine.name}.log")
        try:
            log.write_text(machine.run("journalctl --lines 3000; ps axfu"))
            print(f"booted: see {log}", flush=True)
        except Failure:
            machine.cut_power()
    network.boot()
    cluster.cancel_jobs()
    if not cluster.has_both_nodes():
        cluster.mark_as_changed()


def run_scenarios(network: Network, cluster: Cluster, names: list[str], directory: Path) -> None:
    for name in names:
        check(name in SCENARIOS, f"{name} is none of the scenarios {', '.join(SCENARIOS)}")
    was_up = network.exists()
    failed = []
    try:
        network.boot()
        for name in names:
            print(f"booted: {name} ...", flush=True)
            begun = time.monotonic()
            try:
                SCENARIOS[name](cluster)
                print(f"trust: nothing is lost in {name}: 1 run of {time.monotonic() - begun:.0f} s", flush=True)
            except Exception:
                traceback.print_exc()
                failed.append(name)
                recover(network, cluster, directory / name)
    finally:
        if not was_up:
            network.destroy()
    check(not failed, f"FAILED: {' '.join(failed)}")


def log_in(network: Network, login: str, words: list[str]) -> int:
    user, _, name = login.rpartition("@")
    for machine in network.machines:
        if machine.name == name and machine.is_on():
            return subprocess.call([*machine.ssh_command(user or "root"), *words])
    raise Failure(f"no machine {name} is up")


def main() -> int:
    arguments = parse_arguments()
    check_host()
    debian = os.environ.get("DC_BOOTED_DEBIAN", "12")
    check(debian in SUITES, "DC_BOOTED_DEBIAN is 12 or 13")
    target = Path(os.environ.get("CARGO_TARGET_DIR", SOURCES / "../../target"))
    directory = Path(os.environ.get("DC_BOOTED_DIR", target / "booted"), debian).resolve()
    network = Network(directory, SUITES[debian])
    match arguments.command:
        case "test":
            cluster = Cluster(network, arguments.package)
            run_scenarios(network, cluster, arguments.scenarios or list(SCENARIOS), directory)
        case "image":
            network.build_image()
        case "up":
            network.boot()
        case "down":
            network.destroy()
        case "install":
            for machine in network.machines:
                install_package(machine, arguments.package)
        case "ssh":
            return log_in(network, arguments.login, arguments.words)
    return 0


if __name__ == "__main__":
    # SIGTERM deletes a test's machines, as Ctrl-C does.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except (Failure, OSError) as failure:
        sys.exit(f"booted: {failure}")
    except KeyboardInterrupt:
        sys.exit("booted: interrupted")
