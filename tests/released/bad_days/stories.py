"""What happens to each program: the work that waits for it, its bad day, and what its good run must achieve.

A bad day goes from condition to condition. Time passes only where the product waits for it: in a session, a lease,
or a call that is slower than a stop.
"""

import asyncio
import contextlib
import http.client
import math
import signal
import sqlite3
import tempfile
from collections.abc import Iterable

import grpc
import psutil
import redis

from penstock.client import Consumer, MemberDescription, QueueCounts, TopicPartition
from penstock.client.local.ports import free_ports
from tests.released.bad_days.database import hangs, works
from tests.released.bad_days.scene import PROGRAMS, Scene, Step, Story

LARGE_CUSTOMER = {*range(0, 20, 2), *range(21, 40, 2), 59}
"""These orders have one key, and so wait for each other. They begin one partition, and end the other."""
SLOW_CALL_S = 6
"""Longer than a stop or a rebalance goes on with a backlog."""
SHORT_LEASE_MS = 5_000
LONG_LEASE_MS = 600_000
"""The lease in a good run. A worker that waits for a lease therefore hangs."""
ROUND_S = 1.5
"""Calls that wait for each other give up when no further one has come for so long."""
MOST_NARROW_ROUNDS = 10
"""Enough for a worker that begins with one job and doubles their number, and for some stalls of the machine."""
CALL_S = 0.5
CRASHING_ORDER = 7
IN_OPEN_TRANSACTION, BEHIND_IT = range(100, 104), range(104, 108)


# ---- The work that waits


async def topics(scene: Scene) -> None:
    await scene.admin.create_topic(scene.name, partitions=2)
    await scene.admin.create_topic(f"{scene.name}.out", partitions=1)


async def records(scene: Scene) -> None:
    await topics(scene)
    await _send(scene, sorted(scene.orders))


async def with_transactions(scene: Scene) -> None:
    """Aborted transactions lie amid the orders and after them. An open one follows, and further orders behind that."""
    if not scene.stage.has_transactions:
        await records(scene)
        return
    await topics(scene)
    await scene.other.start()
    orders = sorted(scene.orders)
    for half in (orders[: len(orders) // 2], orders[len(orders) // 2 :]):
        await _send(scene, half)
        await scene.other.abort_some()
    await scene.other.begin(IN_OPEN_TRANSACTION)
    await _write(scene, BEHIND_IT)


def of_a_group(work: Step) -> Step:
    """The group exists, and stands at the start."""

    async def of_a_group(scene: Scene) -> None:
        await work(scene)
        await scene.admin.alter_offsets(scene.name, {TopicPartition(scene.name, number): 0 for number in range(2)})

    return of_a_group


async def jobs(scene: Scene) -> None:
    await records(scene)
    await scene.admin.create_queue(
        scene.queue, [scene.name], lease_ms=LONG_LEASE_MS, dead_letter_topic=f"{scene.name}.out", start="earliest"
    )


async def tasks(scene: Scene) -> None:
    scene.queue = f"{scene.name}.celery"
    url = ";".join(f"penstock://{address}/{scene.name}" for address in scene.stage.bootstrap.split(","))
    if scene.stage.redis:
        url = f"redis+socket://{scene.stage.redis}?virtual_host={STORIES.index(scene.story)}"
    scene.environment |= {"CELERY_BROKER_URL": url, "C_FORCE_ROOT": "1"}
    scene.environment["VISIBILITY_TIMEOUT_S"] = str(SHORT_LEASE_MS // 1000)
    module = scene.story.program.removesuffix(".py")
    prelude = f"import sys; sys.path.append({str(PROGRAMS)!r}); from {module} import order"
    await scene.ends(scene.start("-c", f"{prelude}; list(map(order.delay, {sorted(scene.orders)}))"))
    await _set_lease(scene, LONG_LEASE_MS)


async def tasks_and_a_service(scene: Scene) -> None:
    async def check(request: bytes, context: object) -> bytes:
        return request

    methods = {"Check": grpc.unary_unary_rpc_method_handler(check)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("shop.Prices", methods)])
    scene.environment["PRICES"] = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    await server.start()
    scene.cleanup.push_async_callback(server.stop, None)
    await tasks(scene)


async def a_port(scene: Scene) -> None:
    await topics(scene)
    scene.environment["XDG_RUNTIME_DIR"] = scene.cleanup.enter_context(tempfile.TemporaryDirectory())  # for a socket
    scene.environment["PORT"] = str(free_ports(1)[0])


# ---- Bad days of any program


async def outage(scene: Scene) -> None:
    """The database fails after a third of the orders, and the exception ends the program."""

    async def rule(orders: list[int]) -> bool:
        return len(scene.database.saved) < len(scene.orders) // 3

    scene.database.rule = rule
    await scene.ends(scene.start(), code=1)
    assert scene.database.failures


async def two_outages(scene: Scene) -> None:
    await outage(scene)
    await outage(scene)


async def hiccups_and_sigterm(scene: Scene) -> None:
    """Each third call fails, which the program survives. A deploy stops it halfway."""
    signalled = asyncio.Event()

    async def rule(orders: list[int]) -> bool:
        if len(scene.database.saved) >= len(scene.orders) // 2:
            await signalled.wait()
        return scene.database.calls % 3 != 0

    scene.database.rule = rule
    process = scene.start()
    await scene.until("half of the orders are saved", scene.missing, lambda left: len(left) <= len(scene.orders) // 2)
    process.terminate()
    signalled.set()
    await scene.ends(process)


async def sigterm(scene: Scene) -> None:
    """A deploy stops the program in its first calls."""
    signalled = asyncio.Event()
    scene.database.rule = lambda _: signalled.wait()
    process = scene.start()
    await scene.until("a call waits", lambda: scene.database.waiting)
    process.terminate()
    signalled.set()
    await scene.ends(process)


async def sigterm_with_a_busy_pool(scene: Scene) -> None:
    """A deploy stops the program when it has committed all records, while its pool still has their work."""
    signalled = asyncio.Event()
    scene.database.rule = lambda _: signalled.wait()
    process = scene.start()
    await scene.until("a call waits", lambda: scene.database.waiting)
    await scene.until("all is committed", lambda: no_lag(scene), lambda flaw: not flaw)
    process.terminate()
    signalled.set()
    await scene.ends(process)


async def two_kills(scene: Scene) -> None:
    """The program is killed during a call when 20 orders are saved, and again when 40 are."""
    await _kill_at(scene, 20)
    await _kill_at(scene, 40)


async def two_kills_of_a_member(scene: Scene) -> None:
    """Likewise, and the next run begins when the group has given the dead member up."""
    for saved in (20, 40):
        await _kill_at(scene, saved)
        await scene.until("the session has ended", lambda: _members(scene), lambda members: not members)


async def _kill_at(scene: Scene, saved: int) -> None:
    stuck = asyncio.Event()

    async def rule(orders: list[int]) -> bool:
        if len(scene.database.saved) < saved:
            return True
        stuck.set()
        return await hangs(orders)

    scene.database.rule = rule
    scene.start()
    await scene.until("a call hangs", stuck.is_set)
    await scene.kill()


# ---- Bad days of a group's `process`


async def _get_ahead(scene: Scene, *arguments: str) -> asyncio.Future[bool]:
    """Start the program, and let it save all but the large customer's orders, whose calls wait for the result."""
    result = asyncio.get_running_loop().create_future()

    async def rule(orders: list[int]) -> bool:
        return orders[0] not in LARGE_CUSTOMER or await asyncio.shield(result)

    scene.database.rule = rule
    scene.start(*arguments)
    await scene.until("only the large customer is left", scene.missing, lambda left: set(left) == LARGE_CUSTOMER)
    return result


async def a_key_fails(scene: Scene, *arguments: str) -> None:
    """The large customer's orders fail when all later ones are done."""
    (await _get_ahead(scene, *arguments)).set_result(False)
    await scene.ends(scene.running[0], code=1)


async def sigterm_with_a_backlog(scene: Scene) -> None:
    """A deploy comes during a slow call for the large customer, when all later orders are done."""
    result = await _get_ahead(scene)
    scene.running[0].terminate()
    await asyncio.sleep(SLOW_CALL_S)
    result.set_result(True)
    await scene.ends(scene.running[0])


async def rebalance_with_a_backlog(scene: Scene) -> None:
    """A second instance joins during such a call. When it has its share, the first is stopped, and then the second."""
    result = await _get_ahead(scene)
    first, second = scene.running[0], scene.start()
    await _hand_over(scene, result)
    await scene.stop(first)
    await scene.stop(second)


async def a_service_gives_up_a_partition(scene: Scene) -> None:
    """So it goes to a service of the job's group, but the new member leaves before it has read anything."""
    result = await _get_ahead(scene, str(PROGRAMS / "service.py"))
    async with Consumer(scene.stage.bootstrap, group=scene.name, topics=[scene.name], auto_commit=False) as consumer:
        handing_over = asyncio.create_task(_hand_over(scene, result))
        while not handing_over.done():
            await consumer.poll(0, 0.2)
        await handing_over
        await scene.stop(scene.running[0])


async def _hand_over(scene: Scene, result: asyncio.Future[bool]) -> None:
    await scene.until("the group has two members", lambda: _members(scene), lambda members: len(members) == 2)
    await asyncio.sleep(SLOW_CALL_S)
    result.set_result(True)
    await scene.until(
        "each member has a partition",
        lambda: _members(scene),
        lambda members: [len(each.partitions) for each in members] == [1, 1],
    )


async def failure_and_a_new_database(scene: Scene) -> None:
    """The nightly job fails, and its owner empties the database to start over."""
    await a_key_fails(scene, str(PROGRAMS / "nightly_by_lag.py"))
    scene.database.saved.clear()


async def sigterm_and_a_new_database(scene: Scene) -> None:
    await sigterm_with_a_backlog(scene)
    scene.database.saved.clear()


async def a_late_order_fails_once(scene: Scene) -> None:
    """It does so during a slow call for the large customer. A deploy follows when it has been saved."""
    saved_at_last = asyncio.Event()

    async def rule(orders: list[int]) -> bool:
        if orders == [0]:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(saved_at_last.wait(), SLOW_CALL_S)
        return orders != [50] or scene.database.failures > 0

    scene.database.rule = rule
    process = scene.start()
    await scene.until("the order is saved", lambda: scene.database.saved[50])
    saved_at_last.set()
    await scene.stop(process)


# ---- Bad days of workers


def two_kills_with(slots: int) -> Step:
    """Two deploys outlast their grace time, and kill the worker while all its slots are busy."""

    async def two_kills(scene: Scene) -> None:
        await _set_lease(scene, SHORT_LEASE_MS)
        for _ in range(2):
            scene.database.rule = hangs
            scene.start()
            await scene.until("all slots are busy", lambda: len(scene.database.waiting), lambda busy: busy >= slots)
            if scene.stage.redis:  # it loses a task that is on its way to a killed worker
                with redis.Redis(unix_socket_path=scene.stage.redis, db=STORIES.index(scene.story)) as broker:
                    await scene.until("the worker has prefetched", lambda: broker.hlen("unacked") >= 4 * slots)
            await scene.kill()
            await _leases_end(scene)
        await _set_lease(scene, LONG_LEASE_MS)

    return two_kills


async def a_job_kills_its_workers(scene: Scene) -> None:
    """A supervisor starts the worker again, until that job is a dead letter. It must be the only one."""

    async def rule(orders: list[int]) -> bool:
        if orders == [CRASHING_ORDER]:
            scene.running[0].kill()
            return False
        return await asyncio.sleep(CALL_S, result=True)  # so that others run beside it

    scene.database.rule = rule
    await _set_lease(scene, SHORT_LEASE_MS)
    for _ in range((await scene.admin.describe_queue(scene.queue)).summary.settings.max_deliveries):
        await scene.ends(scene.start(), code=-signal.SIGKILL)
        counts = await _leases_end(scene)
        if counts.dying or counts.given_up:
            break
    else:
        raise AssertionError(f"the job has killed again and again: {await scene.admin.describe_queue(scene.queue)}")
    await _set_lease(scene, LONG_LEASE_MS)
    scene.orders.remove(CRASHING_ORDER)
    assert (dead := await scene.until("there is a dead letter", lambda: _written(scene))) == [CRASHING_ORDER], dead


async def a_call_hangs(scene: Scene) -> None:
    """The first call never returns. The worker goes on after its own time limit, until a deploy stops it."""
    scene.database.rule = lambda orders: hangs(orders) if scene.database.calls == 1 else works(orders)
    process = scene.start()
    await scene.until("two further jobs are done", lambda: len(scene.database.saved) >= 2)
    await scene.stop(process)


async def web_workers_are_killed(scene: Scene) -> None:
    """Twice, the server has to replace all its workers."""
    process = scene.start()
    for first in (0, 10):
        await _post(scene, range(first, first + 10))
        workers = psutil.Process(process.pid).children()
        for worker in workers:
            worker.kill()
        await scene.until(
            "the workers are gone", lambda workers=workers: not any(map(psutil.Process.is_running, workers))
        )
    await _post(scene, range(20, 30))
    await scene.stop(process)


# ---- Good runs


async def ends_by_itself(scene: Scene) -> None:
    await scene.ends(scene.start())


async def serves(scene: Scene) -> None:
    """A service has no end of its own, so it is stopped when the work is done."""
    if not scene.missing():
        await _send(scene, [max(scene.orders) + 1])
    process = scene.start()
    await scene.until("no order is missing", scene.missing, lambda left: not left)
    await scene.until("nothing is left", scene.flaw, lambda flaw: not flaw)
    await scene.stop(process)


def and_after_the_commit(run: Step) -> Step:
    """A run leaves the open transaction and what follows it to the next one, by which it is committed.

    The logs then end in another aborted transaction.
    """

    async def and_after_the_commit(scene: Scene) -> None:
        await run(scene)
        if not scene.stage.has_transactions:
            return
        assert set(scene.database.saved) == scene.orders, f"it has saved {sorted(scene.database.saved)}"
        await scene.until("nothing is left before the open transaction", scene.flaw, lambda flaw: not flaw)
        scene.orders.update(IN_OPEN_TRANSACTION, BEHIND_IT)
        late = (len(IN_OPEN_TRANSACTION) + len(BEHIND_IT)) // 2
        scene.ends_of_orders = {partition: first + late for partition, first in scene.other.open_from.items()}
        await scene.other.end()
        await scene.other.abort_some()
        await run(scene)
        assert set(scene.database.saved) == scene.orders, f"it has saved {sorted(scene.database.saved)}"

    return and_after_the_commit


two_nights = and_after_the_commit(ends_by_itself)


def in_batches(size: int, run: Step) -> Step:
    """The batches must be half full on average."""

    async def in_batches(scene: Scene) -> None:
        before = scene.database.calls
        await run(scene)
        calls = scene.database.calls - before
        assert calls <= 2 * len(scene.orders) // size, f"the program has made {calls} calls"

    return in_batches


def with_half_of(slots: int, run: Step) -> Step:
    """Calls wait for each other until half of the slots are busy. Few rounds may stay narrower than that."""

    async def with_half_of_the_slots(scene: Scene) -> None:
        together: list[asyncio.Event] = []
        narrow: list[int] = []

        async def rule(orders: list[int]) -> bool:
            if scene.stage.is_timed:
                return await asyncio.sleep(CALL_S, result=True)
            together.append(released := asyncio.Event())
            needed = min(max(2, slots // 2), len(scene.missing()))
            if len(together) < needed and len(narrow) <= MOST_NARROW_ROUNDS:
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(released.wait(), ROUND_S)
                if released.is_set() or together[-1] is not released:  # the latest call ends the round
                    return await released.wait()
                if len(scene.missing()) > slots:
                    narrow.append(len(together))
            while together:
                together.pop().set()
            return True

        scene.database.rule = rule
        try:
            await run(scene)
        finally:
            assert len(narrow) <= MOST_NARROW_ROUNDS, f"of {slots} slots, only these were busy at once: {narrow}"

    return with_half_of_the_slots


async def takes_orders(scene: Scene) -> None:
    process = scene.start()
    await _post(scene, scene.missing())
    await scene.stop(process)


# ---- What must hold after a good run, besides that all orders are saved. Each says what is wrong, if anything is.


async def no_lag(scene: Scene) -> str:
    """The group stands after the last order, and not beyond the start of an open transaction."""
    offsets = {each.partition: at.offset for each, at in (await scene.admin.group_offsets(scene.name)).items()}
    limits = scene.other.open_from
    if not all(end <= offsets.get(at, 0) <= limits.get(at, math.inf) for at, end in scene.ends_of_orders.items()):
        return f"the group stands at {offsets}"
    lag = await scene.admin.group_lag(scene.name)
    return "" if lag.offsets == 0 else f"the group has {lag}"


async def no_jobs(scene: Scene) -> str:
    if scene.stage.redis:
        return ""
    counts = await _counts(scene)
    expected = (0, 0, int(CRASHING_ORDER not in scene.orders))
    return "" if counts and (counts.waiting, counts.leased, counts.given_up) == expected else f"the queue has {counts}"


async def each_written_once(scene: Scene) -> str:
    written = await _written(scene)
    return "" if written == sorted(scene.orders) else f"the topic has {written}"


async def each_in_the_ledger_once(scene: Scene) -> str:
    with contextlib.closing(sqlite3.connect(scene.folder / "ledger.db")) as ledger:
        rows = sorted(number for (number,) in ledger.execute("SELECT number FROM orders"))
    return "" if rows == sorted(scene.orders) else f"the ledger has {rows}"


# ---- Questions and actions that the steps share


async def _send(scene: Scene, orders: list[int]) -> None:
    scene.orders.update(orders)
    scene.ends_of_orders |= await _write(scene, orders)


async def _write(scene: Scene, orders: Iterable[int]) -> dict[int, int]:
    """Give the offset after the last of these orders in each partition."""
    sent = []
    for order in orders:
        key = b"large" if order in LARGE_CUSTOMER else b"%d" % order
        sent.append(await scene.stage.producer.send(scene.name, b"%d" % order, key=key, partition=order % 2))
    return {each.partition: each.offset + 1 for each in await asyncio.gather(*sent)}


async def _members(scene: Scene) -> tuple[MemberDescription, ...]:
    return (await scene.admin.describe_group(scene.name, lag=False)).members


async def _set_lease(scene: Scene, lease_ms: int) -> None:
    if not scene.stage.redis:
        await scene.admin.alter_queue(scene.queue, lease_ms=lease_ms)


async def _counts(scene: Scene) -> QueueCounts | None:
    return (await scene.admin.describe_queue(scene.queue)).summary.counts


async def _leases_end(scene: Scene) -> QueueCounts | None:
    if scene.stage.redis:  # there, only the next worker notices it
        return await asyncio.sleep(SHORT_LEASE_MS / 1000 + 1)
    return await scene.until("the leases end", lambda: _counts(scene), lambda counts: counts and not counts.leased)


async def _written(scene: Scene) -> list[int]:
    """Give the committed orders in the program's second topic."""
    partition, found = TopicPartition(f"{scene.name}.out", 0), []
    async with Consumer(scene.stage.bootstrap, isolation="read_committed") as consumer, asyncio.timeout(30):
        await consumer.assign([partition], start="earliest")
        end = (await consumer.end_offsets([partition], "read_uncommitted"))[partition]
        while consumer.position(partition) < end:
            found += [int(record.value) for record in await consumer.poll()]
    return sorted(found)


async def _post(scene: Scene, orders: Iterable[int]) -> None:
    def post(order: int) -> bool:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", int(scene.environment["PORT"]), 60)) as server:
            try:
                server.request("POST", "/", b"%d" % order)
            except ConnectionRefusedError:
                return False
            assert (status := server.getresponse().status) == 201, f"the server has answered {status}"
            return True

    for order in orders:
        await scene.until("the server answers", lambda order=order: asyncio.to_thread(post, order))
        scene.database.saved[order] += 1


STORIES = (
    # Those that wait longest begin first.
    Story("worker_that_crashes.py", jobs, a_job_kills_its_workers, serves, no_jobs, 20),
    Story("nightly_by_empty_poll.py", with_transactions, two_kills_of_a_member, two_nights, no_lag),
    Story("celery_with_many_slots.py", tasks, two_kills_with(20), with_half_of(20, serves), no_jobs, 120),
    Story("worker_with_threads.py", jobs, two_kills_with(20), with_half_of(20, ends_by_itself), no_jobs, 120),
    Story("own_offsets.py", with_transactions, two_kills_of_a_member, two_nights, each_in_the_ledger_once),
    Story("copy_in_transactions.py", with_transactions, two_kills_of_a_member, two_nights, each_written_once),
    Story("worker.py", jobs, two_kills_with(20), with_half_of(20, serves), no_jobs, 120),
    Story("worker_with_tasks.py", jobs, two_kills_with(20), with_half_of(20, serves), no_jobs, 120),
    Story("worker_with_processes.py", jobs, two_kills_with(4), with_half_of(4, serves), no_jobs),
    Story("celery_with_grpc.py", tasks_and_a_service, sigterm, serves, no_jobs, 8),
    Story("celery_with_retries.py", tasks, hiccups_and_sigterm, serves, no_jobs, 20),
    Story("worker_in_batches.py", jobs, two_outages, in_batches(20, ends_by_itself), no_jobs, 120),
    Story("job_with_a_pool.py", jobs, a_call_hangs, serves, no_jobs, 10),
    Story("service.py", records, rebalance_with_a_backlog, serves, no_lag),
    Story("nightly_by_lag.py", with_transactions, a_service_gives_up_a_partition, two_nights, no_lag),
    Story("nightly_by_lag.py", with_transactions, sigterm_with_a_backlog, two_nights, no_lag),
    Story("nightly_by_end_offsets.py", with_transactions, sigterm_with_a_backlog, two_nights, no_lag),
    Story("nightly_by_committed.py", with_transactions, sigterm_with_a_backlog, two_nights, no_lag),
    Story(
        "cache_from_the_start.py", with_transactions, sigterm_and_a_new_database, and_after_the_commit(serves), no_lag
    ),
    Story("seek_back_in_a_handler.py", records, a_late_order_fails_once, serves, no_lag),
    Story("web_shop.py", a_port, web_workers_are_killed, takes_orders, each_written_once),
    Story("web_shop_with_hooks.py", a_port, web_workers_are_killed, takes_orders, each_written_once),
    Story("nightly_by_lag.py", with_transactions, a_key_fails, two_nights, no_lag),
    Story("nightly_by_end_offsets.py", with_transactions, a_key_fails, two_nights, no_lag),
    Story("nightly_by_committed.py", with_transactions, a_key_fails, two_nights, no_lag),
    Story("replay_by_commit.py", of_a_group(records), failure_and_a_new_database, ends_by_itself, no_lag),
    Story("replay_by_command.sh", of_a_group(with_transactions), failure_and_a_new_database, two_nights, no_lag),
    Story("batch_writer.py", records, two_outages, in_batches(20, serves), no_lag),
    Story("service_with_threads.py", records, sigterm_with_a_busy_pool, serves, no_lag),
    Story("seek_back_in_a_loop.py", records, hiccups_and_sigterm, serves, no_lag),
    Story("export.py", topics, two_kills, ends_by_itself, each_written_once),
)
