"""The commit is read from git's files as git itself would, and never invented."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from penstock._build import STAMP, commit_of

pytestmark = [pytest.mark.long, pytest.mark.skipif(shutil.which("git") is None, reason="no git")]


def git(folder: Path, *arguments: str) -> str:
    alone = {"PATH": os.environ["PATH"], "HOME": str(folder), "GIT_CONFIG_NOSYSTEM": "1"}
    command = ["git", "-c", "user.name=n", "-c", "user.email=n@example.com", *arguments]
    return subprocess.run(command, cwd=folder, env=alone, check=True, capture_output=True, text=True).stdout.strip()


def commit_in(root: Path) -> str:
    git(root, "add", ".")
    git(root, "commit", "--allow-empty", "-m", "next")
    return git(root, "rev-parse", "HEAD")[:8]


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """A checkout without a commit."""
    package = tmp_path / "checkout" / "penstock"
    package.mkdir(parents=True)
    (package / "client").symlink_to("../client")
    git(package.parent, "init")
    return package.parent


def test_a_checkout_in_each_of_its_states(root: Path) -> None:
    package = str(root / "penstock")
    assert commit_of(package) == ""
    first = commit_in(root)
    assert commit_of(package) == first
    git(root, "pack-refs", "--all")
    assert commit_of(package) == first
    second = commit_in(root)  # the packed one is outdated now
    assert commit_of(package) == second
    git(root, "checkout", "--detach", first)
    assert commit_of(package) == first


def test_a_linked_worktree_has_its_own(root: Path, tmp_path: Path) -> None:
    first = commit_in(root)
    git(root, "worktree", "add", "-b", "topic/other", str(tmp_path / "other"))
    second = commit_in(tmp_path / "other")
    assert [commit_of(str(tree / "penstock")) for tree in (root, tmp_path / "other")] == [first, second]


def test_a_copy_does_not_take_the_commit_of_the_repository_that_it_lies_in(root: Path) -> None:
    package = root / "penstock"
    (package / "client").unlink()
    (package / "client").mkdir()
    commit_in(root)
    assert commit_of(str(package)) == ""
    for stamp, commit in (("0123abcd", "0123abcd"), ("", ""), ("something else", "")):
        (package / STAMP).write_text(stamp)
        assert commit_of(str(package)) == commit
