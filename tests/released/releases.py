"""The released versions, and what is recorded of each: a folder below `recorded`, which record.py has written.

Imports nothing of Penstock, so that record.py can choose which one is imported.
"""

import json
import re
from pathlib import Path
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorSet

RECORDED = Path(__file__).parent / "recorded"
LIST = RECORDED / "releases.txt"
RELEASES = tuple(LIST.read_text().split())
"""The commits that were released, the oldest first."""
FIRST = RELEASES[0]
"""It had no transactions, schemas or backups: its data is not that of contents.py, and has tests of its own."""
LATER = RELEASES[1:]
SINCE_MIRRORS = RELEASES[2:]
"""These have store format 6, queues and mirrors."""
SINCE_TIERS = RELEASES[3:]
"""These have a tiered topic, and feature level 18 or more."""
SINCE_LINEAGE = RELEASES[4:]
"""These have a restored topic with its lineage, request ids, and their tier in a catalog."""
SINCE_CELERY = RELEASES[5:]
"""These have Celery's tasks, the report of a backup service, and a commit that lists finished records."""
SINCE_PRIORITIES = RELEASES[6:]
"""These have priorities, quotas of prefixes, copied users, Celery's revocations, and a backup by a wrong clock."""
SINCE_KEYS = RELEASES[7:]
"""These have indexes of keys, paused queues, a default dead-letter topic, lost deliveries, and groups used once."""
PROMISED = RELEASES[7:]
"""Their programs keep working. The records of earlier releases have only what their nodes stored, and its settings."""


def read(release: str, name: str) -> Any:
    """Give a recorded file of JSON."""
    return json.loads((RECORDED / release / name).read_text())


def read_messages(release: str) -> FileDescriptorSet:
    """Give the recorded `.proto` files."""
    return FileDescriptorSet.FromString((RECORDED / release / "messages.binpb").read_bytes())


def programs() -> dict[str, str]:
    """Give the examples in the documents of the promised releases by name, each text once."""
    names: dict[str, str] = {}
    for release in PROMISED:
        parts = re.split(r"^## (.*)$", (RECORDED / release / "programs.txt").read_text(), flags=re.MULTILINE)[1:]
        for name, text in zip(parts[::2], parts[1::2], strict=True):
            names.setdefault(text.strip().removeprefix("```python\n").removesuffix("```"), f"{release} {name}")
    return {name: text for text, name in names.items()}
