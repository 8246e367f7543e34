"""Builds the wheel: the module dcspool with its shared library, and the package dc with the commands that it runs.

pip calls this. cargo builds library and commands, unless DCSPOOL_LIBRARY names a library that is built: the commands are
then those beside it. Without the commands the package uses the dcrun of PATH.
"""

from __future__ import annotations

import base64
import hashlib
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path
from typing import Any, Dict, Optional

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent
# The daemons are for Slurm allocations and host files.
COMMANDS = ("dcrun", "dc-starter", "dcsched", "dcd")


def _version() -> str:
    """The version of the workspace."""
    found = re.search(r'^version = "(.+)"$', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)
    if found is None:
        raise RuntimeError(f"{ROOT / 'Cargo.toml'} has no version")
    return found.group(1)


def _library() -> Path:
    given = os.environ.get("DCSPOOL_LIBRARY")
    if given:
        return Path(given)
    target = ROOT / "target"
    cargo = ["cargo", "build", "--locked", "--release", "--target-dir", str(target), "--package", "dcspool-capi"]
    if shutil.which("pkg-config") and subprocess.run(["pkg-config", "--exists", "hwloc"]).returncode == 0:
        cargo += ["--package=dcrun", "--package=dcsched", "--package=dcd"]
    else:
        print("the wheel gets no dcrun: that needs pkg-config and hwloc's development files", file=sys.stderr)
    subprocess.run(cargo, cwd=ROOT, check=True)
    return target / "release" / "libdcspool.so"


def _package(built: Path) -> Dict[str, bytes]:
    sources = [*sorted(HERE.glob("dc/*.py")), HERE / "dc/py.typed"]
    files = {f"dc/{source.name}": source.read_bytes() for source in sources}
    if all((built / command).is_file() for command in COMMANDS):
        files.update((f"dc/bin/{command}", (built / command).read_bytes()) for command in COMMANDS)
    return files


def build_wheel(
    wheel_directory: str, config_settings: Optional[Dict[str, Any]] = None, metadata_directory: Optional[str] = None
) -> str:
    """Writes the wheel and returns its name, as PEP 517 requires."""
    if not (ROOT / "Cargo.toml").exists():
        raise RuntimeError("the module is built in dc's source tree: use pip 21.3 or newer, or a git URL")
    version = _version()
    tag = "py3-none-" + re.sub(r"[-.]", "_", sysconfig.get_platform())
    info = f"dcspool-{version}.dist-info"
    library = _library()
    files = {
        **_package(library.parent),
        "dcspool.py": (HERE / "dcspool.py").read_bytes(),
        "libdcspool.so.0": library.read_bytes(),
        f"{info}/METADATA": (
            f"Metadata-Version: 2.1\nName: dcspool\nVersion: {version}\n"
            "Summary: dc for Python: an executor, and checkpoints and results for kernels\n"
            "License: MIT OR Apache-2.0\nRequires-Python: >=3.8\nRequires-Dist: cloudpickle>=2.0\n"
        ).encode(),
        f"{info}/WHEEL": f"Wheel-Version: 1.0\nGenerator: dc\nRoot-Is-Purelib: false\nTag: {tag}\n".encode(),
    }
    record = ""
    for name, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
        record += f"{name},sha256={digest},{len(content)}\n"
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()
    name = f"dcspool-{version}-{tag}.whl"
    with zipfile.ZipFile(Path(wheel_directory) / name, "w") as wheel:
        for path, content in files.items():
            entry = zipfile.ZipInfo(path)
            entry.external_attr = (0o100755 if path.startswith("dc/bin/") else 0o100644) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED, compresslevel=1)
    return name


def build_sdist(sdist_directory: str, config_settings: Optional[Dict[str, Any]] = None) -> str:
    """Not offered: the library is built from the whole source tree."""
    raise NotImplementedError("build a wheel instead: pip wheel ./python")
