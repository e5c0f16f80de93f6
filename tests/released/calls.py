"""Calls on plain stubs and waits, for the contents of a release that the Python clients do not write or show."""

import time
from collections.abc import Callable
from itertools import cycle
from typing import Any

import grpc

WAIT_S = 60
POLL_S = 0.05


def ask(bootstrap: str, stub: Callable[[grpc.Channel], Any], method: str, request: Any) -> Any:
    """Ask the nodes in turn, until one answers without an error in any result."""
    deadline, addresses = time.monotonic() + WAIT_S, cycle(bootstrap.split(","))
    while True:
        with grpc.insecure_channel(next(addresses)) as channel:
            try:
                answer = getattr(stub(channel), method)(request, timeout=WAIT_S)
                errors = [each.error for each in getattr(answer, "results", ()) if _has_failed(each)]
            except grpc.RpcError as error:
                errors = [error]
        if not errors:
            return answer
        assert time.monotonic() < deadline, f"{method}: {errors}"
        time.sleep(POLL_S)


def _has_failed(result: Any) -> bool:
    return not isinstance(result, int) and result.HasField("error")
