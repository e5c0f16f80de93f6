"""Logs when the source or the target refuses the credentials of `penstock mirror run`, and what to renew."""

import asyncio
import os

from penstock.backup.calls.cluster import BackupAdmin
from penstock.cli.common.refusals import RefusalLog
from penstock.cli.mirror.clusters import SourceAdmin, in_words_of_source
from penstock.cli.mirror.source_options import PREFIX, SourceOptions
from penstock.cli.settings import Settings


async def watch_credentials(settings: Settings, source: SourceOptions) -> None:
    """Try the credentials of both sides until cancelled. Kafka as a source is left out."""

    async def at_target() -> None:
        async with settings.admin(BackupAdmin) as admin:
            await admin.list_backup_reports()  # it needs the right to alter the cluster, as a mirror's writes do

    async def at_source() -> None:
        async with SourceAdmin(source, None) as admin:
            await admin.list_brokers()

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(RefusalLog("the target", os.environ).watch(at_target))
        if not source.is_kafka:
            log = RefusalLog("the source", source.credentials, f"{PREFIX}FROM_", in_words_of_source)
            tasks.create_task(log.watch(at_source))
