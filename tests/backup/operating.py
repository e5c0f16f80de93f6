"""What tests of backups do with a cluster, real or simulated: write, read, wait, and type `penstock backup`."""

import asyncio
import io
from contextlib import redirect_stderr, redirect_stdout

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.create.backup_job import BackupJob
from penstock.backup.create.backup_run import back_up
from penstock.backup.create.prune_job import KeptBackups
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.client import Admin, Consumer, Producer, TopicPartition
from tests.commands import Result, exit_code
from tests.waiting import poll_until

TIERED = {"remote_storage": True, "local_retention_bytes": 1}
BEGIN_MS = 1_600_000_000_000


def _typed(cluster, arguments, code):
    variables = {} if cluster is None else {"PENSTOCK_BOOTSTRAP": cluster.bootstrap}
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
        done = Result(
            exit_code("backup", *arguments, "--format", "json", variables=variables), out.getvalue(), err.getvalue()
        )
    assert done.code == code, f"{arguments} ended with {done.code}, not {code}:\n{done.output}"
    return done


def penstock(cluster, *arguments, code=0):
    """Run `penstock backup`. Return its JSON document, with all that it has said under "said"."""
    done = _typed(cluster, arguments, code)
    return {**done.json, "said": done.err} if code == 0 else {"said": done.output}


async def backup(cluster, *arguments, code=0):
    """Run `penstock backup` while the event loop goes on. Return its JSON document, or the text of its failure."""
    done = await asyncio.to_thread(_typed, cluster, arguments, code)
    return done.output if code == 1 else done.json


class BlockingAdmin:
    """Makes each call with a new `Admin`, and waits for it. Unlike the blocking client, it needs no thread."""

    def __init__(self, cluster):
        self._bootstrap = cluster.bootstrap

    def __getattr__(self, name):
        async def call(*arguments, **options):
            async with Admin(self._bootstrap) as admin:
                return await getattr(admin, name)(*arguments, **options)

        return lambda *arguments, **options: asyncio.run(call(*arguments, **options))


def write(cluster, topic, numbers, config=None):
    """Write these numbers. Create the topic if it does not exist."""

    async def work():
        async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap) as producer:
            if topic not in {one.name for one in await admin.list_topics()}:
                await admin.create_topic(topic, 1, 1, config or {})
            for number in numbers:
                await producer.send(topic, b"%d" % number)

    asyncio.run(work())


def values(cluster, topic):
    return [int(value) for _, value in asyncio.run(read(cluster, topic))]


def names(place):
    return sorted(path.stem for path in place.glob("backups/*.json"))


async def send(cluster, topic, names, size=0):
    """Send each in a batch of its own, and return offset and name of each."""
    sent = []
    async with Producer(cluster.bootstrap, compression="none") as producer:
        for number, name in enumerate(names):
            value = f"{name}".encode().ljust(size)
            delivery = await (await producer.send(topic, value, partition=0, timestamp_ms=BEGIN_MS + number))
            sent.append((delivery.offset, f"{name}"))
    return sent


async def read(cluster, topic):
    found, place = [], TopicPartition(topic, 0)
    async with Consumer(cluster.bootstrap, isolation="read_committed") as consumer:
        await consumer.assign([place], start="earliest")
        end = (await consumer.end_offsets([place], "read_committed"))[place]
        while consumer.position(place) < end:
            found += [(one.offset, one.value.decode().strip()) for one in await consumer.poll(10_000, timeout=5.0)]
    return found


async def local_start_reaches(admin, topic, offset, node_ids=None):
    async def has_reached():
        logs = [log for broker in await admin.list_logs(node_ids, topics=[topic]) for log in broker.logs]
        return logs and all(log.log_start_offset >= offset for log in logs)

    await poll_until(has_reached)


async def reasons_become(admin, wanted):
    async def have_become():
        return {one.reason for one in (await admin.health()).problems if "TIER" in one.reason} == wanted

    await poll_until(have_become)


async def offset_at(admin, topic, position):
    return (await admin.list_offsets(topic, position, isolation="read_uncommitted"))[0].offset


def segments(location):
    found = [path for path in (location / "tier").iterdir() if ".index." not in path.name]
    return sorted(found, key=lambda path: path.stat().st_mtime_ns)


async def run(cluster, place, keep=1, prepare=lambda job: None):
    """Do what one run of the service does. Return its job."""
    async with BackupAdmin(cluster.bootstrap, timeout_ms=3_000) as admin:
        prepare(job := BackupJob(admin, BackupRepository(str(place)), ByteRateLimiter(None), float))
        await back_up(job, job.run(()), KeptBackups(keep), on_made=lambda _: None, on_failed=lambda: None)
    return job
