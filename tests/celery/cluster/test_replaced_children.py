"""A child that a worker forks after it has connected can send tasks."""

from collections import Counter
from collections.abc import Callable

import pytest

from tests.celery.cluster.sites import Site

pytestmark = pytest.mark.nightly


def test_children_that_replace_others_send_each_retry_and_each_step_of_a_chain(make_site: Callable[..., Site]) -> None:
    site = make_site(worker_max_tasks_per_child=1)
    site.start("a", options="--pool prefork --concurrency 1")
    work = site.app.tasks["work"]
    site.send("work", "in the first child")
    site.await_all("end", "in the first child")

    (work.si("first step") | work.si("second step")).delay()
    site.send("flaky", "retried")
    site.await_all("end", "second step", "retried")
    assert site.count("start") == Counter({"in the first child": 1, "first step": 1, "second step": 1, "retried": 3})
    assert len({line["pid"] for line in site.lines("start")}) == 6
    assert site.stop("a") == 0
