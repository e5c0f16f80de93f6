"""A batch that is copied or restored keeps the stamp of its request_id, and no other producer fields."""

import pytest

from penstock.backup.plans.restore_plan import requests
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.node.requests.validation import validate_restored
from penstock.protocol.batch import NOT_STAMPED, ProducerStamp, request_stamp, seal
from penstock.protocol.empty_batch import EMPTY_PAYLOAD
from penstock.protocol.errors import PenstockError
from penstock.protocol.payload import check_payload
from penstock.v1.record_pb2 import RecordSet


def payload(stamp):
    header = check_payload(EMPTY_PAYLOAD)._replace(record_count=1).stamped(stamp)
    return seal(RecordSet(records=[{"value": b"v"}]).SerializeToString(), header).SerializeToString()


@pytest.mark.parametrize(("stamp", "kept"), [(request_stamp("a"),) * 2, (ProducerStamp(7, 0, 0), NOT_STAMPED)])
def test_only_the_stamp_of_a_request_reaches_the_log(stamp, kept):
    ((sent,),) = requests([StoredBatch(batch=payload(stamp))], 0)
    assert sent.batch == payload(NOT_STAMPED)  # older nodes take no other
    validated = validate_restored(sent)
    assert (validated.payload, validated.header) == (payload(kept), check_payload(payload(kept)))


@pytest.mark.parametrize("stamp", [(0, 0, 0), (-1, 0, 0), (-2, -1, 0), (-2, 2**15, 0), (-2, 0, -1)])
def test_a_stamp_that_no_request_has_is_refused(stamp):
    with pytest.raises(PenstockError, match="not that of a request_id"):
        validate_restored(StoredBatch(batch=payload(NOT_STAMPED), request_stamp=ProducerStamp(*stamp)._asdict()))
