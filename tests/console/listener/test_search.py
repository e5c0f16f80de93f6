"""How a search steps backwards through a partition that is larger than a step."""

from types import SimpleNamespace

import pytest

from penstock.internal.v1 import console_records_pb2 as pb
from penstock.internal.v1 import data_pb2
from penstock.node.console.records import search
from penstock.node.console.records.paging import Order
from penstock.node.console.records.worker.scan import scan
from penstock.node.console.records.worker.schemas import TaskSchemas
from penstock.protocol.batch import NewRecord, build
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

BATCH_RECORDS, END = 20, 200
PAYLOAD = build([NewRecord(None, b"value", 0)] * BATCH_RECORDS).SerializeToString()


class Log:
    """A partition that is read one batch at a time, and scanned in this process."""

    def __init__(self, start):
        self.start = start
        self.scanned_batches = []

    async def read(self, request, _timeout_s):
        if request.offset < self.start:
            raise PenstockError(Reason.OFFSET_BELOW_START, "deleted", {"log_start_offset": str(self.start)})
        base = request.offset - request.offset % BATCH_RECORDS
        return [data_pb2.StoredBatch(base_offset=base, last_offset=base + BATCH_RECORDS - 1, batch=PAYLOAD)]

    async def scan(self, task):
        self.scanned_batches += (batch.base_offset for batch in task.batches)
        return scan(task, TaskSchemas({}), clock=lambda: 0)


@pytest.mark.parametrize(("log_start", "span_start"), [(0, 0), (7, 0), (0, 7), (25, 3), (3, 25)])
async def test_each_batch_is_scanned_once_and_nothing_before_the_start_is_found(monkeypatch, log_start, span_start):
    monkeypatch.setattr(search, "LONE_STEP_BYTES", 2 * len(PAYLOAD))
    log = Log(log_start)
    sources = SimpleNamespace(reads=log, process=SimpleNamespace(for_call=lambda: log))
    task = pb.ScanTask(filter={"text": "value"}, backwards=True, limit=2 * END)
    spans, found = [pb.RecordSpan(start=span_start, end=END)], []
    while spans:
        call = search.RecordSearch(sources, SimpleNamespace(name="t", topic_id=b"t"))
        found += (record.offset for record in await call.run(spans, task, Order(newest_first=True)))
        spans = call.rest(spans)
    assert found == list(reversed(range(max(log_start, span_start), END)))
    assert len(log.scanned_batches) == len(set(log.scanned_batches))
