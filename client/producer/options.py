"""The producer's settings and their validation. A setting's name contains its unit."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, TypedDict

import grpc

from penstock.client.checks import between, check_client_id, invalid, one_of
from penstock.client.errors import InvalidRequestError
from penstock.client.producer.record_types import check_callback
from penstock.client.producer.sequencing import MAX_IN_FLIGHT
from penstock.client.records import BatchDelivery, Delivery
from penstock.protocol.compression import COMPRESSIONS
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import (
    DEFAULT_TRANSACTION_TIMEOUT_MS,
    MAX_TRANSACTIONAL_ID,
    TRANSACTION_TIMEOUT_CEILING_MS,
)
from penstock.protocol.reasons import Reason
from penstock.v1 import common_pb2

type OnDelivery = Callable[[Delivery | None, PenstockError | None], object]
"""Called on the event loop with the delivery, or with the error."""
type OnBatch = Callable[[BatchDelivery], None]
"""Called on the event loop once for each batch."""

type Acks = Literal["none", "leader", "all"]
type CompressionName = Literal["none", "gzip", "snappy", "lz4", "zstd"]

ACKS = {"none": common_pb2.ACKS_NONE, "leader": common_pb2.ACKS_LEADER, "all": common_pb2.ACKS_ALL}
DELIVERY_TIMEOUT_MS = 120_000
MAX_CLIENT_BATCH_BYTES = 16 * 1024 * 1024


class ProducerOptions(TypedDict, total=False):
    """The settings of a Producer in a dictionary: `Producer(bootstrap, **options)`."""

    acks: Acks
    compression: CompressionName
    linger_ms: float
    batch_bytes: int
    buffer_bytes: int
    max_in_flight: int
    idempotence: bool | None
    delivery_timeout_ms: int
    request_timeout_ms: int
    on_batch: OnBatch | None
    credentials: grpc.ChannelCredentials | None
    address_map: Mapping[str, str] | None
    transactional_id: str | None
    transaction_timeout_ms: int
    client_id: str | None
    tracing: bool
    holds_commits: bool
    value_schema: Any
    key_schema: Any


@dataclass(frozen=True, slots=True)
class ProducerConfig:
    """The settings of a producer, checked. `Producer` explains them; a test compares the defaults."""

    acks: str = "all"
    compression: str = "none"
    linger_ms: float = 5
    batch_bytes: int = 256 * 1024
    buffer_bytes: int = 64 * 1024 * 1024
    max_in_flight: int = MAX_IN_FLIGHT
    idempotence: bool | None = None
    delivery_timeout_ms: int = DELIVERY_TIMEOUT_MS
    request_timeout_ms: int = 15_000
    on_batch: OnBatch | None = None
    credentials: grpc.ChannelCredentials | None = None
    address_map: Mapping[str, str] | None = None
    transactional_id: str | None = None
    transaction_timeout_ms: int = DEFAULT_TRANSACTION_TIMEOUT_MS
    client_id: str | None = None
    tracing: bool = False
    holds_commits: bool = True

    def __post_init__(self) -> None:
        """Raise InvalidRequestError for invalid settings."""
        one_of("acks", self.acks, ACKS)
        one_of("compression", self.compression, COMPRESSIONS)
        between("linger_ms", self.linger_ms, 0, 60_000)
        between("batch_bytes", self.batch_bytes, 1, MAX_CLIENT_BATCH_BYTES)
        between("buffer_bytes", self.buffer_bytes, 1024, 1 << 40)
        between("max_in_flight", self.max_in_flight, 1, MAX_IN_FLIGHT)
        between("delivery_timeout_ms", self.delivery_timeout_ms, 1, 1 << 40)
        between("request_timeout_ms", self.request_timeout_ms, 1, 1 << 31)
        check_callback("on_batch", self.on_batch)
        if self.idempotence and self.acks != "all":
            raise invalid("idempotence needs acks='all'")
        between("transaction_timeout_ms", self.transaction_timeout_ms, 1, TRANSACTION_TIMEOUT_CEILING_MS)
        check_client_id(self.client_id)
        if self.transactional_id is None:
            return
        if not isinstance(self.transactional_id, str):
            raise TypeError(f"transactional_id is {self.transactional_id!r:.300}, not a str")
        if not 0 < len(self.transactional_id) <= MAX_TRANSACTIONAL_ID:
            text = f"transactional_id is {self.transactional_id!r:.300}, not 1 to {MAX_TRANSACTIONAL_ID} characters"
            raise InvalidRequestError(Reason.INVALID_TRANSACTIONAL_ID, text)
        if not self.is_idempotent:
            raise invalid("transactional_id needs acks='all' and idempotence")

    @property
    def is_transactional(self) -> bool:
        """Whether records are sent in transactions only."""
        return self.transactional_id is not None

    @property
    def is_idempotent(self) -> bool:
        """Whether retries never duplicate: `idempotence`, or its default."""
        return self.acks == "all" if self.idempotence is None else self.idempotence
