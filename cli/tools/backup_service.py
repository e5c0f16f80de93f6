"""The loop of `penstock backup create --every`: when the next backup begins, and what is logged about failures.

Between two backups, the service keeps trying its credentials. So a refusal is logged when it begins, and not hours
later, and a backup that was refused is made as soon as the credentials are renewed.
"""

import asyncio
import os
import re
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.calls.reports import RunReporter
from penstock.backup.create.backup_run import PruneError
from penstock.backup.errors import BackupError
from penstock.cli.common.hangup import survive_hangups
from penstock.cli.common.output import EXIT_OK, say
from penstock.cli.common.refusals import CHECK_S, REPEAT_S, RefusalLog
from penstock.cli.settings import Settings
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

RETRY_MS = 30_000
"""A failed backup is tried again after this time at the latest."""
LOOK_S = 1.0
"""How often the files of the credentials are looked at."""
_REFUSED_KEYS = re.compile(r"\b(ExpiredToken|InvalidAccessKeyId|SignatureDoesNotMatch)\b|store refuses the credentials")
_NEW_KEYS = "The bucket's keys are in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, so new ones need a restart"

type Backup = Callable[[BackupAdmin], Awaitable[int]]


class BackupLoop:
    """The loop that makes backups with `once`. Each has new connections, and a failed one is soon tried again."""

    def __init__(self, settings: Settings, once: Backup, every_ms: int, place: str) -> None:
        self._settings, self._once, self._every_ms, self._place = settings, once, every_ms, place
        self._refusals = RefusalLog("the cluster", os.environ)
        self._stamps: object = None
        """The files of the credentials, as they were when the cluster last got a report."""
        self._keys_said_s: float | None = None

    async def run(self) -> None:
        """Make backups until it is cancelled."""
        while True:
            due_s, self._stamps = time.monotonic() + self._every_ms / 1000, self._refusals.stamps()
            if has_failed := not await self._back_up():
                due_s = min(due_s, time.monotonic() + RETRY_MS / 1000)
            await self._wait(due_s, has_failed=has_failed)

    async def _back_up(self) -> bool:
        """Make a backup. Return False if it must be tried again."""
        try:
            async with self._settings.admin(BackupAdmin) as cluster:
                await self._settings.check_identity(cluster)
                await self._once(cluster)
        except PruneError as error:  # another backup would not help
            say(f"penstock: {error}")
        except (BackupError, PenstockError, OSError) as error:
            await self._log_failure(error)
            return False
        self._refusals.accepted()
        self._keys_said_s = None
        return True

    async def _log_failure(self, error: Exception) -> None:
        text = f"penstock: the backup failed, and is tried again: {error}"
        if "AWS_ACCESS_KEY_ID" in os.environ and _REFUSED_KEYS.search(str(error)):
            if self._keys_said_s is None or time.monotonic() >= self._keys_said_s + REPEAT_S:
                self._keys_said_s = time.monotonic()
                say(f"{text}. {_NEW_KEYS}")
        elif not self._refusals.failed(error):
            await self._check()
            if not self._refusals.is_refused:
                say(text)

    async def _wait(self, due_s: float, *, has_failed: bool) -> None:
        """Wait until a time. After a backup that `has_failed`, wait only until the credentials are mended.

        New credentials alone cause no backup: they may come every hour, and --keep would then cover less time.
        """
        check_s, tried = time.monotonic() + CHECK_S, self._stamps
        while (left_s := due_s - time.monotonic()) > 0:
            await asyncio.sleep(min(left_s, LOOK_S))
            stamps, was_refused = self._refusals.stamps(), self._refusals.is_refused
            if time.monotonic() >= due_s or (stamps == tried and time.monotonic() < check_s):
                continue
            if await self._check():
                if has_failed and was_refused:
                    return
                if stamps != self._stamps and await self._report_login():
                    self._stamps = stamps
            check_s, tried = time.monotonic() + CHECK_S, stamps

    async def _report_login(self) -> bool:
        """Report with new credentials, so that health does not warn when the former ones end. Return whether it has."""
        with suppress(PenstockError):
            async with self._settings.admin(BackupAdmin) as cluster:
                await self._settings.check_identity(cluster)
                return await RunReporter(cluster, self._place, self._every_ms).waiting()
        return False

    async def _check(self) -> bool:
        """Return whether the cluster accepts the credentials, as those of an administrator."""

        async def call() -> None:
            async with self._settings.admin(BackupAdmin) as cluster:
                try:
                    await cluster.check_administrator()
                except BackupError as error:
                    raise PenstockError(Reason.ACCESS_DENIED, str(error)) from error

        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_S):
                return await self._refusals.check(call)
        return False


async def repeat(settings: Settings, once: Backup, every_ms: int, place: str) -> int:
    """Make backups until SIGTERM or SIGINT."""
    survive_hangups()
    task = asyncio.create_task(BackupLoop(settings, once, every_ms, place).run())
    for number in (signal.SIGTERM, signal.SIGINT):
        with suppress(NotImplementedError):  # Windows
            asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    with suppress(asyncio.CancelledError):
        await task
    return EXIT_OK
