"""The requests that a mirror sends to Kafka, in the versions that it knows. kafka-python encodes and decodes them."""

import io
import re
import warnings
from collections.abc import Iterator, Mapping
from enum import IntEnum
from typing import Any, NamedTuple

from kafka import errors
from kafka.net.sasl.scram import ScramClient as ScramClient
from kafka.protocol import admin, consumer, metadata, sasl
from kafka.protocol.api_message import ApiMessage
from kafka.record.legacy_records import LegacyRecordBatch as LegacyRecordBatch

from penstock.protocol.printable import printable

type Fields = Mapping[str, Any]
"""A request by the names of Kafka's schema, in snake case. Fields that a version lacks are not sent."""
type Response = Any
"""A response, with its fields as attributes. Fields that its version lacks have their defaults."""

MAX_SHOWN_CHARACTERS = 300
"""At most this many characters of a broker's error message are shown."""
_MAX_HEADER_BYTES = 1024


class ErrorCode(IntEnum):
    """The Kafka error codes that the mirror handles specifically."""

    OFFSET_OUT_OF_RANGE = 1
    UNKNOWN_TOPIC_OR_PARTITION = 3
    TOPIC_AUTHORIZATION_FAILED = 29
    GROUP_AUTHORIZATION_FAILED = 30
    CLUSTER_AUTHORIZATION_FAILED = 31
    UNSUPPORTED_SASL_MECHANISM = 33
    ILLEGAL_SASL_STATE = 34
    UNSUPPORTED_VERSION = 35
    UNSUPPORTED_FOR_MESSAGE_FORMAT = 43
    SECURITY_DISABLED = 54
    SASL_AUTHENTICATION_FAILED = 58
    GROUP_ID_NOT_FOUND = 69
    OFFSET_NOT_AVAILABLE = 78
    UNSTABLE_OFFSET_COMMIT = 88
    UNKNOWN_TOPIC_ID = 100
    INCONSISTENT_TOPIC_ID = 103


def error_text(code: int, message: str | None = None) -> str:
    """Return Kafka's name of an error, and what the broker added."""
    name = getattr(errors.kafka_errors.get(code), "message", None) or f"error {code}"
    return f"{name}: {shown(message)}" if message else name


def shown(text: str) -> str:
    """Return a text from the source in a form that is safe to put into a message."""
    return printable(text[:MAX_SHOWN_CHARACTERS])


class Api(NamedTuple):
    """A kind of request."""

    request: Any
    response: Any
    oldest: int
    newest: int

    @property
    def key(self) -> int:
        """Kafka's API key of the request."""
        return int(self.request.API_KEY)

    @property
    def name(self) -> str:
        """Kafka's name of the request."""
        return str(self.request.name).removesuffix("Request")

    def encode(self, version: int, fields: Fields, correlation_id: int, client_id: str) -> bytes:
        """Return a request with its size and header."""
        request = _built(self.request, fields)
        request.API_VERSION = version
        request.with_header(correlation_id, client_id)
        return bytes(request.encode(header=True, framed=True))

    def decode(self, version: int, frame: memoryview, correlation_id: int) -> Response:
        """Return the response in a frame without its size. Raises ValueError."""
        try:
            head = io.BytesIO(frame[:_MAX_HEADER_BYTES])
            answered_id = self.response.parse_header(head, version=version).correlation_id
            response = self.response.decode(frame[head.tell() :], version=version)
        except Exception as error:  # truncated input makes the library raise all kinds of errors
            raise ValueError(f"its answer to {self.name} is not readable") from error
        if answered_id != correlation_id:
            raise ValueError("it answered another request")
        return response


def _built(kind: Any, fields: Fields) -> Any:
    values = dict(fields)
    for name, value in fields.items():
        if isinstance(value, list) and value and isinstance(value[0], dict):
            inner = kind.fields[name].data_class
            values[name] = [_built(inner, one) for one in value]
    return kind(**values)


def _api(module: Any, name: str, oldest: int, newest: int) -> Api:
    return Api(getattr(module, f"{name}Request"), getattr(module, f"{name}Response"), oldest, newest)


API_VERSIONS = _api(metadata, "ApiVersions", 0, 0)
SASL_HANDSHAKE = _api(sasl, "SaslHandshake", 1, 1)
SASL_AUTHENTICATE = _api(sasl, "SaslAuthenticate", 0, 2)
METADATA = _api(metadata, "Metadata", 4, 12)
FETCH = _api(consumer, "Fetch", 13, 15)
FETCH_BY_NAME = _api(consumer, "Fetch", 4, 12)
FETCH_0 = _api(consumer, "Fetch", 0, 0)  # never sent: Kafka before 4.0 knows it, Penstock and Kafka 4 do not
LIST_OFFSETS = _api(consumer, "ListOffsets", 2, 7)
LIST_LOCAL_OFFSETS = _api(consumer, "ListOffsets", 8, 8)  # it knows the first offset on the disk (KIP-405)
OFFSET_FOR_LEADER_EPOCH = _api(consumer, "OffsetForLeaderEpoch", 3, 4)
DESCRIBE_CONFIGS = _api(admin, "DescribeConfigs", 1, 4)
FIND_COORDINATOR = _api(metadata, "FindCoordinator", 1, 4)
LIST_GROUPS = _api(admin, "ListGroups", 0, 5)
DESCRIBE_GROUPS = _api(admin, "DescribeGroups", 0, 5)
OFFSET_FETCH = _api(consumer, "OffsetFetch", 2, 9)
DESCRIBE_LOG_DIRS = _api(admin, "DescribeLogDirs", 1, 4)
DESCRIBE_CLUSTER = _api(admin, "DescribeCluster", 0, 1)
DESCRIBE_ACLS = _api(admin, "DescribeAcls", 1, 3)
DESCRIBE_CLIENT_QUOTAS = _api(admin, "DescribeClientQuotas", 0, 1)
DESCRIBE_USER_SCRAM_CREDENTIALS = _api(admin, "DescribeUserScramCredentials", 0, 0)
LIST_TRANSACTIONS = _api(admin, "ListTransactions", 0, 1)

# ---- Two requests that the library lacks. It makes their codecs from these layouts, in which `?` allows null.


def _fields(words: Iterator[str]) -> list[dict[str, Any]]:
    fields: list[dict[str, Any]] = []
    for word in words:
        if word == "}":
            break
        if word == "{":
            fields[-1]["fields"] = _fields(words)
            continue
        name, kind = word.removesuffix("?").split(":")
        nullable = {"nullableVersions": "0+"} if word.endswith("?") else {}
        fields.append({"name": name, "type": kind, "versions": "0+", **nullable})
    return fields


def _describing(name: str, key: int, group: str) -> Api:
    def message(kind: str, layout: str) -> Any:
        fields = _fields(iter(re.findall(r"[{}]|[^\s{}]+", layout)))
        schema = {"name": name + kind, "apiKey": key, "validVersions": "0", "flexibleVersions": "0+", "fields": fields}
        patch = classmethod(lambda _, loaded: loaded | schema)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)
            return type(ApiMessage)(f"DescribeGroups{kind}", (ApiMessage,), {"json_patch": patch})

    head = "ErrorCode:int16 ErrorMessage:string? GroupId:string GroupState:string Epoch:int32 AssignmentEpoch:int32"
    response = f"ThrottleTimeMs:int32 Groups:[]Group {{{head} {group} Operations:int32}}"
    return Api(message("Request", "Groups:[]string WithOperations:bool"), message("Response", response), 0, 0)


_PARTITIONS = "{Topics:[]Topic {Id:uuid Name:string Partitions:[]int32}}"
CONSUMER_GROUP_DESCRIBE = _describing(
    "ConsumerGroupDescribe",
    69,
    f"""Assignor:string Members:[]Member {{
        Id:string Instance:string? Rack:string? Epoch:int32 Client:string Host:string Topics:[]string Pattern:string?
        Assignment:Assignment {_PARTITIONS} Target:Target {_PARTITIONS}
    }}""",
)
_PAIR = "{Key:string Value:string}"
_TOPIC = f"{{Name:string Partitions:int32 Replicas:int16 Settings:[]Setting {_PAIR}}}"
_OFFSET = "{Subtopology:string Partition:int32 Offset:int64}"
_TASK = "{Subtopology:string Partitions:[]int32}"
_TASKS = f"{{Active:[]Active {_TASK} Standby:[]Standby {_TASK} Warmup:[]Warmup {_TASK}}}"
STREAMS_GROUP_DESCRIBE = _describing(
    "StreamsGroupDescribe",
    89,
    f"""Topology:Topology? {{Epoch:int32 Subtopologies:[]Subtopology? {{
        Id:string Sources:[]string Sinks:[]string Changelogs:[]Changelog {_TOPIC} Repartitions:[]Repartition {_TOPIC}
    }}}}
    Members:[]Member {{
        Id:string Epoch:int32 Instance:string? Rack:string? Client:string Host:string TopologyEpoch:int32 Process:string
        Endpoint:Endpoint? {{Host:string Port:int16}} ClientTags:[]Tag {_PAIR}
        Offsets:[]Offset {_OFFSET} Ends:[]End {_OFFSET}
        Assignment:Assignment {_TASKS} Target:Target {_TASKS} IsClassic:bool
    }}""",
)
