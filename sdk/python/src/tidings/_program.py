"""Finds and runs the program `tidings`, which the wheel installs beside the scripts of other packages."""

import asyncio
import contextlib
import os
import shutil
import subprocess
from importlib import metadata
from pathlib import Path

from ._wire import logger
from .errors import UnavailableError


def find_program() -> str:
    """Returns the path of the program: TIDINGS_BIN, or else that of this package, or else the one on PATH."""
    if chosen := os.environ.get("TIDINGS_BIN"):
        return chosen
    candidates = []
    with contextlib.suppress(metadata.PackageNotFoundError):
        files = metadata.files("tidings") or []
        candidates = [Path(file.locate()) for file in files if file.name == "tidings"]
    # `pip install --target` moves the scripts, but does not correct the list of files.
    candidates.insert(0, Path(__file__).parents[1] / "bin/tidings")
    found = next((str(path.resolve()) for path in candidates if path.is_file()), None) or shutil.which("tidings")
    if found is None:
        raise UnavailableError(
            "the program tidings is missing: install this package from a wheel "
            "with pip install --force-reinstall, or set TIDINGS_BIN"
        )
    return found


async def start_node(*flags: str) -> str:
    """Runs `tidings start`, and returns its output when the node accepts clients. The node outlives this process."""
    command = [find_program(), "start", *flags]
    try:
        ended = await asyncio.to_thread(
            subprocess.run, command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace"
        )
    except OSError as error:
        raise UnavailableError(f"cannot run {command[0]}: {error.strerror}") from error
    if ended.returncode != 0:
        raise UnavailableError(f"cannot start a node: {ended.stderr.strip()}")
    if ended.stderr.strip():
        logger.warning("%s", ended.stderr.strip())
    return ended.stdout
