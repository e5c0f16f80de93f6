# releases: 6604ffb
"""Exit codes of commands that are incomplete, interrupted or refused, and of `penstock get`."""

import asyncio
import json
import os
from pathlib import Path
from subprocess import PIPE

from cases import BOOTSTRAP, deliver, everywhere, has, is_since, new_topic, run, take
from jobs import give_up, new_queue

from penstock.client import Admin, Consumer, Producer, Schema

EXPOSED_NODE = """
node_id = 1
data_dir = "data"
listen = { client = "0.0.0.0:9092", peer = "127.0.0.1:9093" }
advertise = { client = "127.0.0.1:9092" }
voters = { 1 = "127.0.0.1:9093" }
security.tls = { certificate = "node.pem", key = "node-key.pem" }
"""
SALE = {
    "price": "double",
    "paid": {"type": "long", "logicalType": "timestamp-millis"},
    "shipped": {"type": "long", "logicalType": "local-timestamp-millis"},
}


async def exits(code, line, given=b""):
    """Run a command without a terminal, expect this exit code, and return what it has printed."""
    process = await asyncio.create_subprocess_exec(*line.split(), stdin=PIPE, stdout=PIPE)
    out, _ = await process.communicate(given)
    assert process.returncode == code, (line, process.returncode, out)
    return out


async def described(topic):
    await everywhere(lambda admin: admin.describe_topic(topic))
    async with Admin(BOOTSTRAP) as admin:
        return await admin.describe_topic(topic)


async def case_consume_exits_with_10_before_an_open_transaction(name):
    """A new group begins at the first record, and gets only committed ones."""
    await new_topic(name, b"first")
    async with (
        Producer(BOOTSTRAP) as plain,
        Producer(BOOTSTRAP, transactional_id=name, transaction_timeout_ms=600_000) as producer,
        producer.transaction() as transaction,
    ):
        await transaction.send_and_wait(name, b"open")
        await plain.send_and_wait(name, b"behind")
        assert await exits(10, f"penstock consume {name} --group {name} --exit-at-end") == b"first\n"


async def case_consume_that_is_stopped_before_its_end(name):
    await new_topic(name, b"first")
    line = f"penstock consume {name} --from-beginning --max-records 2"
    command = await asyncio.create_subprocess_exec(*line.split(), stdout=PIPE)
    assert await command.stdout.readline() == b"first\n"
    command.terminate()
    assert await command.wait() == 130, command.returncode

    reading, writing = os.pipe()
    os.close(reading)
    command = await asyncio.create_subprocess_exec(*line.split(), stdout=writing)
    os.close(writing)
    assert await command.wait() == 141, command.returncode


async def case_produce_refuses_zero_bytes_and_exits_with_130_at_sigterm(name):
    await new_topic(name)
    await exits(1, f"penstock produce {name}", b"no\0text\n")
    command = await asyncio.create_subprocess_exec("penstock", "produce", name, stdin=PIPE)
    command.stdin.write(b"first\n")
    async with Consumer(BOOTSTRAP, topics=[name]) as consumer:
        has((await take(consumer, 1))[0], value=b"first")
    command.terminate()
    assert await command.wait() == 130, command.returncode


async def case_options_of_produce_say_what_numbers_and_times_mean(name):
    fields = [{"name": field, "type": kind} for field, kind in SALE.items()]
    await new_topic(name)
    async with Admin(BOOTSTRAP) as admin:
        await admin.register_schema(f"{name}-value", {"type": "record", "name": "Sale", "fields": fields})
    await everywhere(lambda admin: admin.get_schema(f"{name}-value"))
    rows = b"price;paid;shipped\n1.250;1769860800;2026-01-31T12:00:00-08:00\n"
    line = f"penstock produce {name} --input csv --encode --epoch-unit seconds --local-zone Europe/Berlin"
    await exits(1, line, rows)
    await exits(0, f"{line} --point thousands", rows)
    async with Consumer(BOOTSTRAP, topics=[name], value_schema=Schema.as_written()) as consumer:
        sale = (await take(consumer, 1))[0].value
    found = sale["price"], sale["paid"].timestamp(), sale["shipped"].isoformat()
    assert found == (1250, 1769860800, "2026-01-31T21:00:00"), found


async def case_get_exits_with_12_for_an_absent_key(name):
    await new_topic(name, config={"key_index": True})
    async with Producer(BOOTSTRAP) as producer:
        for key, value in ((b"ada", b"former"), (b"ada", b"latest"), (b"bob", b"former"), (b"bob", None)):
            await deliver(producer, name, value, key=key)
    assert await exits(0, f"penstock get {name} ada") == b"latest\n"
    assert await exits(12, f"penstock get {name} bob") == b""


async def case_a_script_needs_yes_to_lose_unread_records_or_dead_letters(name):
    await new_topic(unread := f"{name}-unread", b"record")
    await new_queue(name, b"job")
    await give_up(name)
    await exits(2, f"penstock topic alter {unread} --config retention_ms=1")
    has((await described(unread)).config, retention_ms=None)
    await exits(1 if is_since(0, 23) else 2, f"penstock queue alter {name} --dead-letter-topic {unread}")


async def case_a_backup_and_a_restore_that_lack_a_topic_exit_with_10(name):
    """The renamed topic has three replicas and no retention."""
    kept, lost, renamed = f"{name}-kept", f"{name}-lost", f"{name}.renamed"
    await new_topic(lost, b"record")
    async with Admin(BOOTSTRAP) as admin:
        await admin.create_topic(kept, 1, 1, {"retention_ms": 86_400_000})
        await described(kept)
        await exits(10, f"penstock backup create {name} --topics {name}-* --topics {name}-none")
        await exits(0, f"penstock backup create {name} --topics {kept}")
        await admin.delete_topic(lost)
    await everywhere(lambda admin: admin.list_topics(), lambda topics: lost not in {each.name for each in topics})
    await exits(10, f"penstock backup restore {name} --topics {name}-* --rename {kept}={renamed}")
    topic = await described(renamed)
    assert (len(topic.partitions[0].replicas), topic.config.retention_ms) == (3, None), topic


async def case_a_copy_has_three_replicas_and_exits_with_10_after_a_loss(name):
    async def copy(code):
        found = json.loads(await exits(code, f"penstock topic copy {name} {name}-copy --format json"))
        return found["records"], found["lost_offsets"], found["is_complete"]

    async with Admin(BOOTSTRAP) as admin, Producer(BOOTSTRAP) as producer:
        await admin.create_topic(name, 1, 1)
        await described(name)
        await deliver(producer, name, b"copied")
        assert await copy(0) == (1, 0, True)
        assert len((await described(f"{name}-copy")).partitions[0].replicas) == 3
        for value in (b"trimmed", b"copied"):
            await deliver(producer, name, value)
        await admin.trim_topic(name, 2)
        assert await copy(10) == (1, 1, False)


async def case_a_bundle_that_lacks_a_part_is_written_and_exits_with_10(name):
    await exits(10, f"penstock debug bundle --output {name}.tar.gz --file none.log")
    assert await asyncio.to_thread(Path(f"{name}.tar.gz").exists)


async def case_a_node_beyond_loopback_needs_logins(name):
    """A dry run opens no port."""
    for code, mode in ((2, "report"), (0, "on")):
        await asyncio.to_thread(Path("node.toml").write_text, f'{EXPOSED_NODE}security.access_control = "{mode}"\n')
        await exits(code, "penstockd start --config node.toml --dry-run --skip-keys")


run(globals())
