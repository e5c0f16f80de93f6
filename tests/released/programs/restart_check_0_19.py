# releases: 6604ffb
# cluster: alone
"""A topic that needs all its replicas forbids each restart, unless the script allows it to refuse writes."""

import asyncio
import subprocess

from cases import BOOTSTRAP, eventually, has, run

from penstock.client import Admin


async def restart_check(*arguments):
    return await asyncio.to_thread(subprocess.call, ["penstock", "cluster", "restart-check", *arguments])


async def case_a_topic_that_needs_all_its_replicas(name):
    async def objections(node):
        return (await admin.check_downtime(node, allow_under_min_isr=True)).objections

    async def health():
        report = await admin.health()
        return report.healthy, "NO_SPARE_REPLICA" in {each.reason for each in report.warnings}

    async with Admin(BOOTSTRAP) as admin:
        await admin.create_topic(name, 1, 3, {"min_insync_replicas": 3})
        try:
            await eventually(health, (True, True))
            await eventually(lambda: objections(2), ())
            has(await admin.check_downtime(2, allow_under_min_isr=True), under_min_isr=(name,), reserved_ms=0)
            assert await restart_check("2") == 10
            await eventually(lambda: restart_check("2", "--allow-under-min-isr"), 0)
            assert await objections(1), "the yes was no reservation"
        finally:
            await admin.release_downtime(2)
            await admin.delete_topic(name)
        await eventually(health, (True, False))


run(globals())
