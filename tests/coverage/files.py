"""The files of the checkout, and the names under which they are imported. Paths are relative to the checkout."""

import subprocess
from fnmatch import fnmatchcase
from posixpath import basename, splitext

from tests.coverage import ROOT

_PACKAGES = ("storage", "raft", "node", "client", "backup", "mirror", "cli", "testing", "chaos")
"""The top folders that penstock/ links to."""


def project_files() -> list[str]:
    """Return the files of the checkout that git does not ignore, without the links."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout.split("\0")
    return sorted({name for name in names if (ROOT / name).is_file()})


def is_test(file: str) -> bool:
    """Say whether pytest collects this file."""
    return file.startswith("tests/") and fnmatchcase(basename(file), "test_*.py")


def module_name(file: str) -> str:
    """Return the name under which a file of Python or C is imported."""
    name = splitext(file)[0].removesuffix("/__init__").replace("/", ".")
    if name.partition(".")[0] in _PACKAGES:
        return f"penstock.{name}"
    return name.removeprefix("proto.") if name.startswith("proto.penstock.") else name
