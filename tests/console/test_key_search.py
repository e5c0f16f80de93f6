"""A search by key in a topic with `key_index` finds what a scan finds, and does not read the other records."""

import os

import pytest
from playwright.sync_api import expect

from penstock.client import Schema, blocking
from penstock.internal.v1 import console_records_pb2 as pb
from penstock.node.console.records.search import MAX_RECORDS
from penstock.v1 import access_service_pb2 as access
from tests.access.console_caller import ConsoleCaller
from tests.console.conftest import PASSWORD, WAIT_MS
from tests.waiting import wait_until

pytestmark = pytest.mark.long
expect.set_options(timeout=WAIT_MS)

OLD = {"type": "record", "name": "Key", "fields": [{"name": "id", "type": "int"}]}
NEW = OLD | {"fields": [{"name": "id", "type": "long"}]}


@pytest.fixture(scope="module")
def bootstrap(site):
    """The clients send no token without TLS."""
    for kind in (access.RESOURCE_TYPE_TOPIC, access.RESOURCE_TYPE_SUBJECT):
        site.root.allow("User:ANONYMOUS", access.OPERATION_ALL, kind, "*")
    return site.cluster.bootstrap


@pytest.fixture(scope="module")
def console(site):
    caller = ConsoleCaller(site.url)
    answer = caller.call("POST", "/api/Login", {"user": "keeper", "secret": PASSWORD})
    caller.headers["Cookie"] = answer.headers["Set-Cookie"].partition(";")[0]
    return caller


def search(console, topic, wanted, **options):
    """Search to the end. Return the records by partition, in the order of the pages, and the number of calls."""
    request, found, later, calls = pb.ReadRecordsRequest(topic=topic, filter=wanted, **options), [], [], 0
    while True:
        answer, calls = console.ask("ReadRecords", request), calls + 1
        assert (answer.status, answer.json["unread"]) == (200, []), answer.body
        found += answer.json["records"]
        later += answer.json["later_spans"]
        spans, later = (answer.json["spans"], later) if answer.json["spans"] else (later, [])
        if not spans:
            return sorted(found, key=lambda record: record["partition"]), calls
        del request.spans[:]
        request.spans.extend(pb.RecordSpan(**{name: int(at) for name, at in span.items()}) for span in spans)


def pad(producer, topic, key):
    """Put so many records with another key behind the others that a scan takes several calls."""
    for _ in range(2 * MAX_RECORDS + 1):
        producer.send(topic, b"", key=key, partition=0, timestamp_ms=1)
    producer.flush()


@pytest.fixture(scope="module")
def twins(bootstrap):
    """Two topics with the same records. Their keys are plain, or have one of two schemas, and lie in any partition."""
    with blocking.Admin(bootstrap) as admin, blocking.Producer(bootstrap) as producer:
        admin.create_topic("scanned", 3)
        admin.create_topic("indexed", 3, config={"key_index": True})
        for topic in ("scanned", "indexed"):
            ids = [admin.register_schema(f"{topic}-key", schema).id for schema in (OLD, NEW)]
            keys = [b'{"id": 1}', *(one.to_bytes(5) + body for one in ids for body in (b"\2", b"\4")), b"plain", b""]
            for number in range(140):
                value = None if number % 11 == 0 else b"%d " % number * (100_000 if number % 14 == 1 else 1)
                fields = {"partition": number % 3, "timestamp_ms": 1_000 + number * 37 % 140}
                producer.send(topic, value, key=keys[number % 7], headers=[("n", b"%d" % number)], **fields)
            producer.flush()


@pytest.mark.parametrize("newest_first", [False, True])
@pytest.mark.parametrize(
    ("wanted", "count"),
    [
        ({"key": '{"id": 1}'}, 60),
        ({"key": '{"id":2}'}, 40),
        ({"key": "plain", "from_offset": 20}, 12),
        ({"key": "hex:"}, 20),
        ({"key": "nobody"}, 0),
        ({"key": '{"id": 1}', "text": "13"}, 4),
        ({"key": "plain", "since_ms": 1_030, "until_ms": 1_100}, 10),
    ],
)
def test_the_index_finds_what_a_scan_finds(console, twins, wanted, count, newest_first):
    scanned, indexed = (
        search(console, topic, wanted, newest_first=newest_first, limit=7)[0] for topic in ("scanned", "indexed")
    )
    assert indexed == scanned
    assert len(indexed) == count


def test_keys_of_a_schema_without_a_subject_are_found(console, bootstrap):
    """So it is in the copy of a topic."""
    with blocking.Admin(bootstrap) as admin, blocking.Producer(bootstrap) as producer:
        head = admin.register_schema("original-key", Schema(str)).id.to_bytes(5)
        admin.create_topic("copied", config={"key_index": True})
        producer.send_and_wait("copied", b"v", key=head + b"\2a")
        pad(producer, "copied", head + b"\2b")
    wait_until(lambda: search(console, "copied", {"key": "a"})[1] == 1)
    assert len(search(console, "copied", {"key": "a"})[0]) == 1


@pytest.mark.nightly
def test_a_key_among_many_records_takes_one_call_and_the_page_shows_it(keeper, console, bootstrap):
    topic = f"large-{os.urandom(4).hex()}"
    with blocking.Admin(bootstrap) as admin, blocking.Producer(bootstrap) as producer:
        admin.create_topic(topic, 2)
        for partition in range(2):
            producer.send_and_wait(topic, b"in %d" % partition, key=b"a", partition=partition)
        pad(producer, topic, b"b")
        scanned, calls = search(console, topic, {"key": "a"})
        assert calls > 1
        admin.alter_topic(topic, {"key_index": True})

    def is_indexed():
        found, calls = search(console, topic, {"key": "a"})
        assert found == scanned  # also while the index is being made
        return calls == 1

    wait_until(is_indexed)
    keeper.goto(f"/#/topics/{topic}/records?key=a&order=oldest")
    expect(keeper.get_by_text("2 records found, 100,003 of 100,003 searched")).to_be_visible()
    expect(keeper.locator(".records tbody td:nth-child(5)")).to_have_text(["in 0", "in 1"])
