"""The code of released versions, from the history of this repository."""

import contextlib
import io
import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "build" / "released"
"""All tests share it, because compiling a release's modules takes longer than starting its nodes."""
LEFT_OUT = (":!tests", ":!docs")


def unpack_code(release: str) -> Path:
    """Return a folder with a release's packages, without compiled modules. Skips where the history lacks them."""
    if not (code := FOLDER / release).exists():
        FOLDER.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=FOLDER) as scratch, tarfile.open(fileobj=_archive(release)) as files:
            files.extractall(unpacked := Path(scratch, release), filter="data")
            with contextlib.suppress(OSError):  # another process has been faster
                unpacked.rename(code)
        # Otherwise the three nodes of the first cluster would each compile the same modules.
        command = [sys.executable, "-Pc", "import penstock.node.main, penstock.node.broker"]
        subprocess.run(command, env=os.environ | {"PYTHONPATH": str(code)}, check=True)
    return code.resolve(strict=True)


def _archive(release: str) -> io.BytesIO:
    command = ["git", "-C", str(ROOT), "archive", release, "--", *LEFT_OUT]
    try:
        return io.BytesIO(subprocess.run(command, capture_output=True, check=True).stdout)
    except (OSError, subprocess.CalledProcessError) as error:
        reason = getattr(error, "stderr", b"").decode().strip() or str(error)
        pytest.skip(f"the history has no commit {release}, as in a shallow clone: {reason}")
