"""Counts the requests of Kafka's clients, and the errors in their responses, for the node's metrics."""

from collections.abc import Iterable, Iterator
from typing import Any

from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.messages.fetch import FetchResponse
from penstock.node.kafka.messages.produce import ProduceResponse
from penstock.node.process.counters import KAFKA, NodeCounters

_NAMES = {code.value: code.name for code in ErrorCode}


class KafkaRequestCounter:
    """A counter of requests and of their errors, by API. Loop thread only."""

    def __init__(self, counters: NodeCounters) -> None:
        self._counters = counters

    def begin(self, api: str) -> None:
        """Count a request that begins."""
        self._counters.requests[KAFKA, api] += 1

    def look(self, api: str, response: Any) -> None:
        """Count the errors of a response."""
        for code in errors_of(response):
            self._counters.errors[KAFKA, api, _NAMES.get(code, str(code))] += 1


def errors_of(response: Any) -> Iterable[int]:
    """Return the error codes of a response: of each topic, partition and so on that has one."""
    if isinstance(response, ProduceResponse):  # these two are frequent, so they have a fast path
        return [one.error_code for topic in response.responses for one in topic.partition_responses if one.error_code]
    if isinstance(response, FetchResponse) and not response.error_code:
        return [one.error_code for topic in response.responses for one in topic.partitions if one.error_code]
    return _errors_in(response) if isinstance(response, tuple) else ()


def _errors_in(message: tuple[Any, ...]) -> Iterator[int]:
    code = getattr(message, "error_code", ErrorCode.NONE)
    if code:
        yield code
    for value in message:
        if isinstance(value, list | tuple) and value and isinstance(value[0], tuple):
            for item in value:
                yield from _errors_in(item)
