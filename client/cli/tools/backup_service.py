"""The loop of `penstock backup create --every`: when the next backup begins, and what is logged about failures."""

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

from penstock.client.backup.calls.cluster import BackupAdmin
from penstock.client.backup.create.backup_run import PruneError
from penstock.client.backup.errors import BackupError
from penstock.client.cli.common.hangup import survive_hangups
from penstock.client.cli.common.output import EXIT_OK, say
from penstock.client.cli.settings import Settings
from penstock.protocol.errors import PenstockError

RETRY_MS = 30_000
"""A failed backup is tried again after this time at the latest."""


def _now_ms() -> float:
    return time.monotonic() * 1000


async def repeat(settings: Settings, once: Callable[[BackupAdmin], Awaitable[int]], every_ms: int) -> int:
    """Make backups until SIGTERM or SIGINT. Each has new connections, and a failed one is soon tried again."""

    async def for_ever() -> None:
        while True:
            due_ms = _now_ms() + every_ms
            try:
                async with settings.admin(BackupAdmin) as cluster:
                    await settings.check_identity(cluster)
                    await once(cluster)
            except PruneError as error:  # another backup would not help
                say(f"penstock: {error}")
            except (BackupError, PenstockError, OSError) as error:
                due_ms = min(due_ms, _now_ms() + RETRY_MS)
                say(f"penstock: the backup failed, and is tried again: {error}")
            await asyncio.sleep(max(0.0, due_ms - _now_ms()) / 1000)

    survive_hangups()
    task = asyncio.create_task(for_ever())
    for number in (signal.SIGTERM, signal.SIGINT):
        with suppress(NotImplementedError):  # Windows
            asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    with suppress(asyncio.CancelledError):
        await task
    return EXIT_OK
