"""Runs a command that prints a token, with its output in a file."""

import stat
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path


def mode_of_token(folder: Path, command: Sequence[str], variables: Mapping[str, str] | None = None) -> int:
    """Return the mode of the file afterwards. Before, everybody may read it."""
    file = folder / "token"
    with file.open("w") as output:
        file.chmod(0o664)
        subprocess.run(command, stdout=output, env=variables, check=True)
    assert file.read_text().startswith("penstock_")
    return stat.S_IMODE(file.stat().st_mode)
