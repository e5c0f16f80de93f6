"""Records of __transactions: what one version has written, every later one reads."""

import pytest

from penstock.node.coordinators.transaction.records import (
    InvalidTransactionRecordError,
    TransactionStateRecord,
    decode,
    encode,
)
from penstock.node.coordinators.transaction.states import (
    PreviousTransactionOutcome,
    TransactionMetadata,
    TransactionPhase,
)
from penstock.node.coordinators.transaction.transactions_log import build_table
from penstock.node.partitions.transaction_ports import TransactionGroupParticipant, TransactionKey
from penstock.storage.types import PartitionKey

STATE = TransactionMetadata(
    producer_id=103,
    producer_epoch=32_766,
    state=TransactionPhase.ABORTING,
    participants=frozenset(
        {PartitionKey(b"o" * 16, 2), PartitionKey(b"o" * 16, 0), TransactionGroupParticipant("billing")}
    ),
    instance_id="a",
    takeovers=4,
    timeout_ms=60_000,
    last=PreviousTransactionOutcome.COMMITTED,
    taken=True,
    cause="another instance took over",
    started_ms=1_000,
    updated_ms=2_000,
    next_producer_id=119,
    former_producer_id=87,
)
KEY = "0a0962696c6c696e672d31"
VALUE = (
    "086710feff01180422120a106f6f6f6f6f6f6f6f6f6f6f6f6f6f6f6f22140a106f6f6f6f6f6f6f6f6f6f6f6f6f6f6f6f"
    "100222091a0762696c6c696e672a0161300438e0d40340014801521a616e6f7468657220696e7374616e636520746f6f"
    "6b206f76657258d00f60a01f68777057"
)


def test_records_keep_their_form() -> None:
    key, value = encode(TransactionStateRecord("billing-1", STATE))
    assert value is not None
    assert (key.hex(), value.hex()) == (KEY, VALUE)
    assert decode(bytes.fromhex(KEY), bytes.fromhex(VALUE)) == TransactionStateRecord("billing-1", STATE)


def test_what_a_producer_names_that_keeps_its_epoch_is_stored() -> None:
    """Versions that do not know the later field skip it, and take the producer for one that was replaced."""
    kept, unnoticed = STATE._replace(kept=TransactionKey(103, 7)), STATE._replace(unnoticed=TransactionKey(103, 7))
    for state, fields in ((kept, "78678001" + "07"), (unnoticed, "880167" + "900107")):
        key, value = encode(TransactionStateRecord("billing-1", state))
        assert value is not None
        assert value.hex() == VALUE + fields
        assert decode(key, value) == TransactionStateRecord("billing-1", state)


def test_a_tombstone_forgets_the_id() -> None:
    assert encode(TransactionStateRecord("billing-1", None)) == (bytes.fromhex(KEY), None)
    assert decode(bytes.fromhex(KEY), None) == TransactionStateRecord("billing-1", None)


def test_what_a_later_version_writes_is_skipped_and_damage_is_told() -> None:
    assert decode(b"\x12\x01x", b"") is None  # another kind of key
    with pytest.raises(InvalidTransactionRecordError):
        decode(bytes.fromhex(KEY), b"\xff")
    with pytest.raises(InvalidTransactionRecordError):
        decode(bytes.fromhex(KEY), b"\x18\x09")  # a state that nobody knows


def test_a_record_that_cannot_be_read_costs_no_other_id(caplog: pytest.LogCaptureFixture) -> None:
    key, value = encode(TransactionStateRecord("billing-2", STATE))
    table = build_table({bytes.fromhex(KEY): b"\xff", b"\x12\x01x": b"", key: value})
    assert list(table) == [("billing-2", STATE)]
    (line,) = caplog.messages
    assert KEY in line
