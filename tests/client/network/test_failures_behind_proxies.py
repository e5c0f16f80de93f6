"""A proxy may reset a stream after it has passed the node's status on."""

import grpc
import pytest
from grpc.aio import AioRpcError, Metadata

from penstock.client.network.failures import error_of_call
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.reasons import Reason

pytestmark = pytest.mark.long


def test_the_nodes_status_counts_although_the_code_is_another():
    status = to_status(PenstockError(Reason.NOT_COORDINATOR, "node 2 is")).SerializeToString()
    failure = AioRpcError(grpc.StatusCode.CANCELLED, Metadata(), Metadata(("grpc-status-details-bin", status)), "reset")
    error = error_of_call(failure, write=True)
    assert (error.reason, error.message) == (Reason.NOT_COORDINATOR, "node 2 is")
