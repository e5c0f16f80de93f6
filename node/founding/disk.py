"""A data directory on its way from empty to started. A crash at any point leaves it at one of the stages."""

import shutil
from collections.abc import Callable
from pathlib import Path

from penstock.node.founding.decision import Stage
from penstock.storage.segment_files import sync_directory

FORMATTING = "formatting"
"""The folder in which the node's files are made. What an interrupted attempt has left there is deleted."""
FORMATTED = "formatted"
"""Its name once they are complete. They stay there until the node starts."""


def stage_of(data_dir: Path) -> Stage:
    """Return the stage. A disk with any part of a node's data counts as started, so it is never formatted."""
    if (data_dir / "store").exists() or (data_dir / "raft").exists():
        return Stage.STARTED
    return Stage.FORMATTED if (data_dir / FORMATTED).exists() else Stage.EMPTY


def format_aside(data_dir: Path, format_folder: Callable[[Path], None]) -> None:
    """Bring an empty disk to the stage FORMATTED."""
    folder = data_dir / FORMATTING
    if folder.exists():
        shutil.rmtree(folder)
    format_folder(folder)
    sync_directory(folder)
    folder.rename(data_dir / FORMATTED)
    sync_directory(data_dir)


def put_in_place(data_dir: Path) -> None:
    """Move the formatted files to where the node looks for them, or finish doing so. It replaces nothing."""
    folder = data_dir / FORMATTED
    if not folder.exists():
        return
    for part in sorted(folder.iterdir()):
        if not (data_dir / part.name).exists():
            part.rename(data_dir / part.name)
    sync_directory(data_dir)
    shutil.rmtree(folder)
    sync_directory(data_dir)
