"""Finds the git commit that this code is from, for `--version`. It reads a few small files, and never runs git.

A wheel or sdist has the file COMMIT, which setup.py writes using this module. A checkout has git's own files. Changes
that are not committed do not show.
"""

import functools
import os
import re

STAMP = "COMMIT"
"""The name of the file in the package that holds the commit id. It is empty if the build did not know the commit."""
DIGITS = 8

_ID = re.compile(r"[0-9a-f]{8,64}")


@functools.cache
def commit() -> str:
    """Return the abbreviated commit id, or "" if it is not known. The first call's result is cached."""
    return commit_of(os.path.dirname(os.path.realpath(__file__)))


def with_commit(version: str) -> str:
    """Return the version as it is shown to users, with the commit if that is known."""
    return f"{version} (commit {commit()})" if commit() else version


def commit_of(package: str) -> str:
    """Return the commit of the package in this folder, or "" if it is not known."""
    commit_id = _read(package, STAMP)
    # Only in a checkout is `client` a symlink. A copy of the package may lie in the repository of another project.
    if not commit_id and os.path.islink(os.path.join(package, "client")):
        commit_id = _head(os.path.dirname(package))
    return commit_id[:DIGITS] if _ID.fullmatch(commit_id) else ""


def _head(root: str) -> str:
    """Return the commit id of HEAD. In a linked worktree, `.git` is a file that names the git directory."""
    git_dir = os.path.join(root, _read(root, ".git").removeprefix("gitdir: ") or ".git")
    head = _read(git_dir, "HEAD")
    if not head.startswith("ref: "):
        return head
    name, common_dir = head.removeprefix("ref: "), os.path.join(git_dir, _read(git_dir, "commondir"))
    packed = (line.partition(" ") for line in _read(common_dir, "packed-refs").splitlines())
    return _read(common_dir, name) or next((commit_id for commit_id, _, ref in packed if ref == name), "")


def _read(folder: str, name: str) -> str:
    try:
        with open(os.path.join(folder, name), encoding="utf-8", errors="surrogateescape") as file:
            return file.read().strip()
    except OSError:
        return ""
