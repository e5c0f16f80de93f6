"""Runs a producer of a benchmark in a separate process: `python -m penstock.cli.bench.worker`.

Standard input: one line of JSON (`servers`, `plan`). Then "go" starts the measured phase; "stop", or the end of the
input, ends it early. Standard output: lines of JSON, each with one of `progress` (the counters so far, each second),
`warmed` (those of the warm-up), `done` (those of the measured phase, with `usage`) or `error`. Ignores Ctrl-C: the
parent process handles it.
"""

import asyncio
import json
import os
import signal
import sys
from dataclasses import asdict
from typing import Any

from penstock.cli.bench.machine import ClientResourceUsage, patient_gc
from penstock.cli.bench.producers import LoadGenerator
from penstock.cli.bench.workload import BenchmarkPhase, BenchmarkPlan
from penstock.client import PenstockError

PROGRESS_S = 1.0


def _tell(**member: Any) -> None:
    """Write one line of JSON to the parent process."""
    sys.stdout.write(json.dumps(member) + "\n")
    sys.stdout.flush()


async def _listen(commands: asyncio.StreamReader, go: asyncio.Event, stop: asyncio.Event) -> None:
    while (await commands.readline()).strip() == b"go":
        go.set()
    stop.set()
    go.set()


async def _report(generator: LoadGenerator) -> None:
    while True:
        await asyncio.sleep(PROGRESS_S)
        _tell(progress=generator.tally.to_json())


async def _work(generator: LoadGenerator, plan: BenchmarkPlan, go: asyncio.Event) -> None:
    warmed = await generator.run(BenchmarkPhase(seconds=plan.warmup_s)) if plan.warmup_s else generator.tally
    _tell(warmed=warmed.to_json())
    await go.wait()
    before = ClientResourceUsage.now()
    tally = await generator.run(plan.phase)
    _tell(done=tally.to_json(), usage=asdict(ClientResourceUsage.now().since(before)))


async def _serve() -> int:
    loop, commands = asyncio.get_running_loop(), asyncio.StreamReader(limit=1 << 20)
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    job = json.loads(await commands.readline())
    plan = BenchmarkPlan.from_json(job["plan"])
    go, stop = asyncio.Event(), asyncio.Event()
    tasks = [asyncio.create_task(_listen(commands, go, stop))]
    try:
        async with LoadGenerator(job["servers"], plan, stop) as generator:
            tasks.append(asyncio.create_task(_report(generator)))
            await _work(generator, plan, go)
    except PenstockError as error:
        _tell(error={"reason": error.reason.name, "message": error.message, "metadata": dict(error.metadata)})
        return 1
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    return 0


def main() -> None:
    """Entry point."""
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with patient_gc():
        code = asyncio.run(_serve())
    sys.exit(code)


if __name__ == "__main__":
    main()
