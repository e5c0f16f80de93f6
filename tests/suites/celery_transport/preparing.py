"""Makes the folder in which the tests of Celery or kombu run."""

import shutil
from pathlib import Path

from tests.suites import running

HERE = Path(__file__).parent
PROJECT = running.LOCK.with_name("pyproject.toml")
NEEDED = ("pytest", "pytest-rerunfailures==16.7", "pytest-timeout", "cryptography", "pydantic", "redis", "tblib")
"""What the tests need. The other versions are in our own lock."""


def prepare(package: str, *ours: str) -> tuple[Path, Path]:
    """Return a Python, and a folder with a package's tests and these files of ours. Raises UnavailableError."""
    source, folder = running.source(package), running.FOLDER / f"{package}-tests"
    done = source / "environment" / "complete"
    if done.exists() and done.stat().st_mtime < PROJECT.stat().st_mtime:  # the entry points may have changed
        done.unlink()
    python = running.environment(source, f"--editable={running.LOCK.parent}[celery]", *NEEDED)
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(source / "t", folder / "t")
    for name in ours:
        shutil.copy(HERE / name, folder)
    return python, folder
