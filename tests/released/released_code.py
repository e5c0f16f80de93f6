"""The code of released versions, from the history of this repository."""

import io
import subprocess
import tarfile
from pathlib import Path

import pytest

from tests.released.releases import RELEASES

LEFT_OUT = (":!tests", ":!docs")


def unpack_code(folder: Path, release: str = RELEASES[0]) -> Path:
    """Write a release's packages, without compiled modules, to a folder. Skips where the history lacks them."""
    command = ["git", "-C", str(Path(__file__).parents[2]), "archive", release, "--", *LEFT_OUT]
    try:
        archive = subprocess.run(command, capture_output=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        reason = getattr(error, "stderr", b"").decode().strip() or str(error)
        pytest.skip(f"the history has no commit {release}, as in a shallow clone: {reason}")
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(folder, filter="data")
    return folder
