"""Which tasks a revocation stops, and when a lease keeps a task from starting."""

import uuid
from typing import Any

import pytest
from celery import Celery, _state, chord, group, signature
from celery.app.task import Context
from celery.concurrency.solo import TaskPool
from celery.worker.request import Request

from penstock.client.celery import revoked, starts, successors
from penstock.client.celery.revoked import Revocation, RevokedNames, revocations_in
from penstock.client.celery.successors import since_of
from penstock.client.consumer.queue.jobs import Lease

EXCHANGE = "celery.pidbox"
NOW_MS, DAY_MS = 1_800_000_000_000, 86_400_000
RANDOM, OTHER = str(uuid.UUID(int=1, version=4)), str(uuid.UUID(int=2, version=4))


def task(task_id: str, **stamps: Any) -> dict[str, Any]:
    return {"task": "work", "id": task_id, "stamped_headers": list(stamps) or None, "stamps": stamps}


def step(task_id: str) -> Any:
    return signature("work", task_id=task_id)


def table_of(method: str = "revoke", to: dict[str, Any] | None = None, **arguments: Any) -> RevokedNames:
    table = RevokedNames()
    for one in revocations_in({"method": method, "arguments": arguments} | (to or {}), EXCHANGE, NOW_MS):
        table.add(Revocation.decode(one.encode()))
    return table


def stops(table: RevokedNames, headers: dict[str, Any], after_ms: int, worker: str = "a") -> bool:
    return table.stops(headers, since_of(headers, NOW_MS + after_ms), EXCHANGE, worker)


@pytest.mark.parametrize(
    ("task_id", "after_ms", "expected"),
    [
        ("fixed", -999 * DAY_MS, True),
        ("fixed", -1, True),
        ("fixed", 0, False),
        (RANDOM, -1, True),
        (RANDOM, 0, False),
        (OTHER, -1, False),
    ],
)
def test_an_id_is_stopped_if_it_was_sent_before(task_id: str, after_ms: int, expected: bool) -> None:
    assert stops(table_of(task_id=["fixed", RANDOM]), task(task_id), after_ms) is expected


@pytest.mark.parametrize("headers", [{"shop": "x"}, {"shop": ["y", "x"]}, ["shop=x"]])
def test_a_stamp_stops_only_the_earlier_tasks_that_have_its_value(headers: object) -> None:
    table = table_of("revoke_by_stamped_headers", headers=headers)
    assert stops(table, task(RANDOM, shop="x"), -1)
    assert stops(table, task(RANDOM, other="z", shop=["z", "x"]), -1)
    assert not stops(table, task(RANDOM, shop="x"), 0)
    assert not stops(table, task(RANDOM, shop="z", other="x"), -1)


@pytest.mark.parametrize(
    ("parent", "child", "expected"),
    [
        ({"id": "fixed"}, task("fixed") | {"retries": 1}, True),
        ({"id": "fixed"}, task("fixed") | {"replaced_task_nesting": 1}, True),
        ({"penstock_next": step(RANDOM)}, task(RANDOM), True),
        ({"penstock_next": step("fixed")}, task("fixed"), True),
        ({"penstock_next": step(OTHER)}, task(OTHER, shop="x"), True),
        ({"penstock_next": chord(group(step(OTHER), step("fixed")), step("body"))}, task("fixed"), True),
        ({"chord": step("fixed")}, task("fixed"), True),
        ({"task": "celery.chord_unlock", "args": ["group", step("fixed")]}, task("fixed"), True),
        ({"errbacks": [step("fixed")]}, task("fixed"), True),
        ({"callbacks": [signature("work")]}, task(OTHER, shop="x"), True),
        ({"callbacks": [signature("work")]}, task(RANDOM), False),
        ({"penstock_next": step(OTHER)}, task(RANDOM), False),
        ({"id": "fixed"}, task("fixed"), False),
        ({}, task(RANDOM), False),
        ({}, task("fixed"), False),
        ({}, task(OTHER, shop="x"), False),
    ],
)
def test_an_earlier_task_passes_its_time_only_to_its_successors(
    parent: dict[str, Any], child: dict[str, Any], expected: bool
) -> None:
    table = table_of(task_id=["fixed", RANDOM])
    table.add(Revocation(NOW_MS, EXCHANGE, [], ['["shop", "x"]']))
    properties = {revoked.SINCE: since_of(task("first"), NOW_MS - 1)}
    request = Context({"id": "first", "task": "work", "properties": properties} | parent)
    assert table.stops(child, since_of(child, NOW_MS + DAY_MS, request), EXCHANGE, "a") is expected


def test_without_times_only_a_random_id_is_stopped() -> None:
    table = table_of("terminate", task_id=["fixed", RANDOM])
    assert [table.stops(task(one), None, EXCHANGE, "a") for one in (RANDOM, "fixed", OTHER)] == [True, False, False]


def test_only_the_workers_that_are_meant_obey() -> None:
    table = table_of(to={"destination": ["a"]}, task_id=RANDOM)
    assert [stops(table, task(RANDOM), -1, worker) for worker in "ab"] == [True, False]
    assert not table.stops(task(RANDOM), None, "other.pidbox", "a")
    assert not stops(table_of(to={"pattern": "b*", "matcher": "glob"}, task_id=RANDOM), task(RANDOM), -1)


def test_the_latest_revocation_of_a_name_counts_in_any_order() -> None:
    table = RevokedNames()
    for after_ms in (0, 2 * DAY_MS, 1):
        table.add(Revocation(NOW_MS + after_ms, EXCHANGE, [], ["fixed"]))
    assert stops(table, task("fixed"), DAY_MS)


def test_a_full_table_forgets_the_oldest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(revoked, "BUCKETS", 1)
    names = [f"task-{number}" for number in range(2_500)]
    table = table_of(task_id=names)
    assert [name for name in names if stops(table, task(name), -1)] == names[-revoked.BUCKET_ENTRIES :]


@pytest.mark.parametrize("value", [None, b"\xff", b"{}", b'[-1,"x",[],[]]', b'[1,"x",[],"name"]'])
def test_another_record_is_no_revocation(value: bytes | None) -> None:
    with pytest.raises(ValueError, match=r"no revocation|Expecting value|decode"):
        Revocation.decode(value)


@pytest.mark.parametrize(
    ("now_ms", "flags", "expected"),
    [
        (999, [], False),
        (1_000, [], True),
        (0, ["is_lost"], True),
        (1_000, ["is_last"], True),
        (1_000, ["is_only"], False),
        (1_000, ["is_lost", "is_only"], True),
        (0, ["is_settled", "is_only"], True),
    ],
)
def test_a_lease_is_over_if_the_job_may_be_gone(now_ms: int, flags: list[str], expected: bool) -> None:
    lease = Lease("queue", b"", ("topic", 0, 0), "owner", 1_000, 1_000)
    for flag in flags:
        setattr(lease, flag, True)
    assert starts.is_over(lease, now_ms) is expected


def test_the_task_of_another_broker_starts_as_usual(monkeypatch: pytest.MonkeyPatch) -> None:
    starts.install()
    monkeypatch.setattr(_state._tls, "current_app", None)
    started = list[int]()

    def note(number: int) -> None:
        started.append(number)

    with Celery(broker="memory://") as app, app.connection() as connection:
        noting = app.task(note, name="note", shared=False, lazy=False)
        noting.apply_async([1], queue="notes")
        message = connection.default_channel.basic_get("notes")
        Request(message, app=app, task=noting).execute_using_pool(TaskPool())
    assert started == [1]


def test_a_canvas_goes_on_with_its_time_after_a_task_was_replaced_by_several() -> None:
    app, sent = Celery(set_as_current=False), []

    @app.task(bind=True, name="replacing")
    def replacing(self: Any) -> None:
        self.replace(step(OTHER))

    def on_replace(_: Any) -> None:
        sent.append(since_of(task(OTHER), NOW_MS + 1, replacing.request))

    def sends(task_id: str, parent_id: str, since: Any) -> Any:
        request = Context(task(parent_id) | {successors._NEXT: step(task_id), "properties": {revoked.SINCE: since}})
        return since_of(task(task_id), NOW_MS + 2, request)

    replacing.on_replace = on_replace
    replacing.push_request(id="first", properties={revoked.SINCE: since_of(task("first"), NOW_MS - 1)})
    replacing.run()
    table = table_of(task_id=[OTHER, RANDOM])
    assert not table.stops(task(OTHER), sent[0], EXCHANGE, "a")
    last_of_replacement = sends("first", OTHER, sent[0])
    assert table.stops(task(RANDOM), sends(RANDOM, "first", last_of_replacement), EXCHANGE, "a")
