"""What the measures, the summary and the report say about a queue."""

import pytest

from penstock.chaos.report import write_report
from penstock.chaos.run import judge
from penstock.chaos.status import summary
from tests.chaos.checker.queue_book import QueueBook

pytestmark = pytest.mark.long


def test_a_queue_with_a_job_that_two_workers_held(tmp_path):
    book = QueueBook(tmp_path, queue="<q>")
    book.jobs(2)
    first = book.take("c1/worker1.0", 0, at=10)
    book.recorder.note("c1/workers1.0", "workers_upset", queue="<q>", what="kill", workers=5)
    book.settle(book.take("c1/worker1.1", 0, at=11, number=2), "done", 12)
    book.settle(first, "done", 13, "gone")
    book.settle(book.take("kafka/worker2.0", 1, at=10, kafka=True), "give_up", 11, None)
    book.judge(letters=[(1, 1)], expired=1)
    (tmp_path / "run.json").write_text("{}")

    document = judge(tmp_path)
    (queue,) = document["measures"]["queues"]
    assert queue["clients"] == {"librdkafka": {"workers": 1, "deliveries": 1}, "stub": {"workers": 1, "deliveries": 2}}
    assert queue["settlements"] == {
        "done": {"ok": 1, "gone": 1, "lost": 0, "unknown": 0},
        "give_up": {"ok": 0, "gone": 0, "lost": 0, "unknown": 1},
    }
    assert (queue["upsets"], sum(queue["done"])) == ({"kill": 5}, 1)
    assert "Queue <q>: 1 jobs done by 2 workers, 1 dead letters, 1 leases ran out" in summary(document, {})

    page = write_report(tmp_path).read_text()
    assert "Queue &lt;q&gt;" in page
    assert "<q>" not in page
    assert "jobs done / s" in page
    assert (
        "job-held-twice in t/0: c1/worker1.1 got offset 0 at 11.000 s, which c1/worker1.0 held until 13.000 s" in page
    )
