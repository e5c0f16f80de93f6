"""Short programs from start to end, each in a new process."""

import sys
from functools import partial

from benchmarks.features.checks import expect
from benchmarks.features.clients import KAFKA
from benchmarks.features.commands import KCAT, PENSTOCK, kcat, program
from benchmarks.features.results import Aim, Method, Statistic
from benchmarks.features.row import Row
from benchmarks.features.site import Site

_OURS = """
import sys
from penstock.client.blocking import Producer
with Producer(sys.argv[1]) as producer:
    producer.send_and_wait(sys.argv[2], b"hello")
"""
_THEIRS = """
import sys
from confluent_kafka import Producer
producer = Producer({"bootstrap.servers": sys.argv[1]})
producer.produce(sys.argv[2], b"hello")
producer.flush()
"""
_TESTS = "def test_with(penstock_topic): assert penstock_topic\ndef test_bare(): pass\n"


def _topic_list(site: Site, n: int, *, is_ours: bool) -> None:
    topic = site.topic()
    with site.timed():
        outputs = [
            program(site, *PENSTOCK, "topic", "list", "-b", site.address) if is_ours else kcat(site, "-L")
            for _ in range(n)
        ]
    expect("lists with the topic", sum(topic in output.read_text() for output in outputs), n)


def _produce(site: Site, n: int, *, is_ours: bool) -> None:
    topic = site.topic()
    with site.timed():
        for _ in range(n):
            if is_ours:
                program(site, *PENSTOCK, "produce", topic, "-b", site.address, given=b"hello\n")
            else:
                kcat(site, "-P", "-t", topic, given=b"hello\n")
    site.expect_records(topic, n)


def _script(source: str, site: Site, n: int) -> None:
    topic = site.topic()
    with site.timed():
        for _ in range(n):
            program(site, sys.executable, "-c", source, site.address, topic)
    site.expect_records(topic, n)


def _test(name: str, site: Site, n: int) -> None:
    path = site.path("test_one.py")
    path.write_text(_TESTS)
    (settings := path.with_name("pytest.ini")).touch()
    with site.timed_without_nodes():
        outputs = [program(site, sys.executable, "-m", "pytest", "-c", settings, f"{path}::{name}") for _ in range(n)]
    expect("runs that have passed", sum("1 passed" in output.read_text() for output in outputs), n)


_once = partial(Row, unit="run", method=Method.ONCE)
ROWS = (
    _once(
        "start-topic-list", "`penstock topic list`", 4, partial(_topic_list, is_ours=True),
        f"{KCAT} -L", partial(_topic_list, is_ours=False), aim=Aim(0.25, Statistic.ELAPSED), needs=KCAT,
    ),
    _once(
        "start-produce", "`penstock produce` of one line", 3, partial(_produce, is_ours=True),
        KCAT, partial(_produce, is_ours=False), needs=KCAT,
    ),
    _once(
        "start-python", "a script that sends one record", 3, partial(_script, _OURS), KAFKA, partial(_script, _THEIRS)
    ),
    _once(
        "start-fixture", "pytest with the fixture `penstock_topic`", 1, partial(_test, "test_with"),
        "pytest without it", partial(_test, "test_bare"),
    ),
)  # fmt: skip
