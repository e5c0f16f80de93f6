"""Measures the CPU time (user and system) to start a program or a command, with compiled bytecode.

Start it with `.venv/bin/python -m benchmarks.start [CHECKOUT ...]`. Several checkouts take turns, so it also compares
them on a busy machine.
"""

import argparse
import os
import resource
import subprocess
import sys
import tempfile
from statistics import median

from penstock.testing import LocalBroker

ROUNDS = 9
BLOCKING = "from penstock.client.blocking import Producer"
ASYNCIO = "from penstock.client import Producer"


def programs(bootstrap: str, topic: str) -> dict[str, list[str]]:
    """Return the name of each measured program, and the arguments of Python that start it."""
    producer, send = f"Producer({bootstrap!r}) as producer", f"producer.send({topic!r}, b'x')"
    main = f"import asyncio\nasync def main():\n async with {producer}: await (await {send})\nasyncio.run(main())"
    return {
        "Python alone": ["-c", ""],
        "asyncio: import": ["-c", ASYNCIO],
        "asyncio: one record": ["-c", f"{ASYNCIO}\n{main}"],
        "blocking: import": ["-c", BLOCKING],
        "blocking: one record": ["-c", f"{BLOCKING}\nwith {producer}: {send}.result()"],
        "penstock --help": ["-m", "penstock", "--help"],
        "penstock topic list": ["-m", "penstock", "topic", "list", "-b", bootstrap],
        "penstock -b ... topic list": ["-m", "penstock", "-b", bootstrap, "topic", "list"],
        "penstock produce": ["-m", "penstock", "produce", topic, "-b", bootstrap],
    }


def cpu_s(arguments: list[str], checkout: str, bytecode: str) -> float:
    """Run Python in a checkout, and return its CPU time."""
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": bytecode}
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    command = [sys.executable, *arguments]
    subprocess.run(command, cwd=checkout, env=environment, input=b"x\n", capture_output=True, check=True)  # noqa: S603 - our own
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main() -> None:
    """Print the medians, with a column for each checkout. The first round compiles, and does not count."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checkouts", nargs="*", default=["."], metavar="CHECKOUT", help="default: this one")
    checkouts = parser.parse_args().checkouts
    with LocalBroker() as broker, tempfile.TemporaryDirectory() as bytecode:
        for name, arguments in programs(broker.bootstrap, broker.new_topic()).items():
            rounds = [[cpu_s(arguments, one, bytecode) for one in checkouts] for _ in range(1 + ROUNDS)]
            print(f"{name:28}", *(f"{median(column):.3f} s" for column in zip(*rounds[1:], strict=True)), flush=True)


if __name__ == "__main__":
    main()
