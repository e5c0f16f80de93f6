# releases: 6604ffb
"""Exit codes of commands that a signal ends."""

import asyncio
import signal
from subprocess import PIPE

from cases import BOOTSTRAP, new_topic, run, take

from penstock.client import Consumer, TopicPartition


async def case_a_consume_that_is_stopped_exits_with_0(name):
    await new_topic(name, b"first")
    command = await asyncio.create_subprocess_exec("penstock", "consume", name, "--from-beginning", stdout=PIPE)
    assert await command.stdout.readline() == b"first\n"
    command.send_signal(signal.SIGTERM)
    assert await command.wait() == 0, command.returncode


async def case_an_interrupted_command_exits_with_130(name):
    await new_topic(name)
    options = ("--topic", name, "--rate", "5", "--duration", "600")
    command = await asyncio.create_subprocess_exec("penstock", "bench", "produce", *options)
    async with Consumer(BOOTSTRAP) as consumer:
        await consumer.assign({TopicPartition(name, 0): 0})
        await take(consumer, 1)
    command.send_signal(signal.SIGINT)
    assert await command.wait() == 130, command.returncode


signal.signal(signal.SIGINT, signal.default_int_handler)  # A job in the background hands down that it ignores SIGINT.
run(globals())
