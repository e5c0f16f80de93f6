"""Plays stories side by side on one cluster, with today's code, that of a release, or Redis as Celery's broker."""

import asyncio
import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from penstock.client import Admin, Producer
from penstock.client.local.cluster import PENSTOCKD, DevCluster
from tests.nodes import formatted, running
from tests.released.bad_days.scene import PROGRAMS, Scene, Stage, Story
from tests.released.released_code import unpack_code
from tests.released.test_programs import new_plan
from tests.waiting import wait_until

TODAY, REDIS = "today", "redis"
READ_UNCOMMITTED = {"3a1e8e4", "bfca847"}
"""The consumers of these releases get aborted records by default, so their stories have no transactions."""
AT_ONCE = 10
"""The stories mostly wait. More would overload a busy machine at their start."""


class Outcome(NamedTuple):
    story: Story
    good_run_s: float | None = None
    failure: str = ""
    log: str = ""


def header(program: str, name: str) -> list[str]:
    """Give the words of a comment at the top of a program."""
    return " ".join(re.findall(rf"^# {name}:(.*)$", (PROGRAMS / program).read_text(), re.MULTILINE)).split()


def play(
    stories: Sequence[Story],
    folder: Path,
    code: str = TODAY,
    *,
    is_timed: bool = False,
    has_bad_day: bool = True,
    forces_transactions: bool = False,
) -> list[Outcome]:
    """Play the stories on a new cluster. With a release as `code`, client, command line and nodes are its own."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PENSTOCK_", "CELERY_"))}
    environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    plan = new_plan()
    if code in {TODAY, REDIS}:
        cluster = formatted(folder / "cluster", plan)
    else:
        environment["PYTHONPATH"] = path = str(unpack_code(code))
        cluster = DevCluster.create(folder / "cluster", plan, ("env", f"PYTHONPATH={path}", *PENSTOCKD))
    environment["PENSTOCK_BOOTSTRAP"] = bootstrap = ",".join(node.client for node in plan.nodes)

    async def play_all(redis: str | None) -> list[Outcome]:
        turns = asyncio.Semaphore(AT_ONCE)
        async with Admin(bootstrap) as admin, Producer(bootstrap) as producer:
            has_transactions = forces_transactions or code not in READ_UNCOMMITTED
            stage = Stage(bootstrap, admin, producer, folder, environment, redis, is_timed, has_transactions)

            async def in_turn(story: Story) -> Outcome:
                async with turns:
                    return await _play(story, stage, has_bad_day=has_bad_day)

            return await asyncio.gather(*map(in_turn, stories))

    with running(cluster), _redis() if code == REDIS else contextlib.nullcontext() as redis:
        outcomes = asyncio.run(play_all(redis))
    if not any(outcome.failure for outcome in outcomes):
        shutil.rmtree(cluster.home)
    return outcomes


async def _play(story: Story, stage: Stage, *, has_bad_day: bool) -> Outcome:
    scene, part = Scene(stage, story), "before its first run"
    try:
        async with scene.opened():
            await story.work(scene)
            if has_bad_day:
                part = "on its bad day"
                await story.bad_day(scene)
                await scene.database.recover()
            part, started = "in its good run", time.monotonic()
            await story.good_run(scene)
            took_s = time.monotonic() - started
            assert not scene.missing(), "the program has ended too early"
            await scene.until("nothing is left", scene.flaw, lambda flaw: not flaw)
    except Exception as error:  # noqa: BLE001 - the other stories go on, and all failures are reported
        done = f"{len(scene.orders) - len(scene.missing())} of {len(scene.orders)} orders saved"
        log = scene.folder / "log"
        return Outcome(story, None, f"{part}, with {done}: {error!r}", log.read_text() if log.exists() else "")
    return Outcome(story, took_s)


@contextlib.contextmanager
def _redis() -> Iterator[str]:
    with tempfile.TemporaryDirectory() as folder:  # the path of a socket must be short
        socket = Path(folder, "redis")
        command = ["redis-server", "--port", "0", "--unixsocket", str(socket), "--save", "", "--databases", "100"]
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as server:
            try:
                wait_until(socket.exists, what="Redis listens")
                yield str(socket)
            finally:
                server.kill()
