"""Adds the program to the wheel. Cargo builds it for this machine, unless `pack` names a finished one."""

import json
import os
import shutil
import subprocess
import sys
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from packaging.tags import platform_tags


class ProgramHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        program = os.environ.get("WHEEL_PROGRAM") or build_program(self.root)
        platform = os.environ.get("WHEEL_PLATFORM") or local_platform()
        build_data["tag"] = f"py3-none-{platform}"
        build_data["pure_python"] = False
        build_data["shared_scripts"] = {program: "tidings"}


def local_platform() -> str:
    """Returns a tag that promises no portability, because the program links this machine's C library."""
    return next(tag for tag in platform_tags() if not tag.startswith(("manylinux", "musllinux")))


def build_program(root: str) -> str:
    """Returns the path that cargo reports, because the user's settings can change it."""
    if sys.platform == "win32":
        sys.exit("error: the program tidings needs Linux or macOS; on Windows, install it within WSL")
    if not shutil.which("cargo"):
        sys.exit(
            "error: building the program tidings needs Rust, but cargo is not on PATH; "
            "install Rust with rustup, or install a wheel that scripts/package has built"
        )
    command = ["cargo", "rustc", "--locked", "--release", "--package=tidings-sidecar", "--bin=tidings"]
    command += ["--message-format=json-render-diagnostics", "--", "-Cstrip=symbols"]
    built = subprocess.run(command, cwd=root, stdout=subprocess.PIPE)
    if built.returncode != 0:
        sys.exit("error: cargo cannot build the program tidings; see its messages above")
    messages = map(json.loads, built.stdout.splitlines())
    return next(message["executable"] for message in messages if message.get("executable"))
