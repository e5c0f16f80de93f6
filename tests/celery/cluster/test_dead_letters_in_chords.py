"""A chord fails when a part becomes a dead letter, and `queue retry` still completes it."""

import gc
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from celery import chain, chord, group
from celery.exceptions import ChordError, NotRegistered

from penstock.client import blocking
from tests.celery.cluster.sites import Site
from tests.celery.cluster.test_dead_letters import (  # noqa: F401 - fixtures
    MakeSite,
    admin,
    await_reported,
    redis_at,
    redis_port,
    site_with,
)
from tests.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]


@pytest.fixture(params=["redis", pytest.param("files", marks=pytest.mark.nightly)])
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Site]:
    make: MakeSite = request.getfixturevalue("site_with")
    if request.param == "files":
        yield make()
        return
    port = request.getfixturevalue("redis_port")
    with redis_at(port, tmp_path):
        made = make(result_backend=f"redis://127.0.0.1:{port}")
        yield made
        made.app.backend._pending_results.concrete.clear()
        gc.collect()  # a result calls Redis when it is freed


def ids_of(work: Any) -> list[str]:
    result = work.apply_async()
    return [one.id for one in getattr(result, "results", [result])]


def results_of(site: Site, ids: list[str], state: str) -> list[Any]:
    wait_until(lambda: all(site.app.backend.get_state(one) == state for one in ids), every_s=0.1)
    return [site.app.backend.get_result(one) for one in ids]


def test_chords_fail_and_a_retry_completes_them(site: Site, admin: blocking.Admin) -> None:  # noqa: F811
    app = site.app
    part, body = app.tasks["part"].si, app.tasks["body"].s
    dead = app.tasks["dead_part"].si
    works = [
        chord([part(1), dead(2), part(3).set(queue="later")], body("late").on_error(app.signature("on_error"))),
        chord([dead(1), dead(2)], body("two").on_error(app.signature("on_error"))),
        chain(chord([dead(1), part(2)], body("first")), chord([body("left"), body("right")], body("second"))),
        chain(part(0), chord([dead(1), part(2)], body("within")), body("after")),
        chord([chain(dead(1), body("link")), part(2)], body("chained")),
        chord([chord([dead(1), part(2)], body("inner")), part(3)], body("outer")),
        chord([dead(1), part(2)], group(body("one"), body("other"))),
        chain(dead(1), chord([body("x"), body("y")], body("behind"))),
    ]
    site.start("a")
    ids = [one for work in works for one in ids_of(work)]
    await_reported(site, admin, 9)
    errors = results_of(site, ids, "FAILURE")
    assert all(isinstance(error, ChordError) for error in errors[:-1])
    assert all("penstock queue retry" in str(error) for error in errors)

    app.control.add_consumer("later")
    wait_until(lambda: site.count("part")["3"] == 2)
    site.open_gate("fixed")
    admin.retry_jobs(f"{site.prefix}.celery")
    assert results_of(site, ids, "SUCCESS") == [
        "late([1, 2, 3])",
        "two([1, 2])",
        "second(['left(first([1, 2]))', 'right(first([1, 2]))'])",
        "after(within([1, 2]))",
        "chained(['link(1)', 2])",
        "outer(['inner([1, 2])', 3])",
        "one([1, 2])",
        "other([1, 2])",
        "behind(['x(1)', 'y(1)'])",
    ]
    assert set(site.count("body").values()) == {1}
    assert site.count("errback") == {ids[0]: 1, ids[1]: 1}


@pytest.mark.nightly
def test_a_part_that_the_worker_does_not_know(site: Site, admin: blocking.Admin) -> None:  # noqa: F811
    app = site.app
    site.start("old")
    body = app.tasks["body"].s("deploy").on_error(app.signature("on_error"))
    ids = ids_of(chord([app.tasks["part"].si(1), app.signature("new_part", (2,))], body))
    await_reported(site, admin, 1)
    (error,) = results_of(site, ids, "FAILURE")
    assert repr(NotRegistered("new_part")) in str(error)
    assert site.stop("old") == 0
    assert site.count("errback") == {ids[0]: 1}
    polls = app.conf.result_backend.startswith("file")
    assert ("its chord may stay failed" in site.log("old")) == polls
    if not polls:
        site.start("new", options="--include tests.celery.cluster.letters_deploy")
        admin.retry_jobs(f"{site.prefix}.celery")
        assert results_of(site, ids, "SUCCESS") == ["deploy([1, 2])"]
