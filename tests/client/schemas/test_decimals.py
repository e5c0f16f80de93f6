"""A decimal with more digits than its schema's precision is never rounded. Not every writer checks the precision."""

import json
from decimal import Decimal

import pytest

from penstock.client import InvalidRequestError, Schema
from penstock.client.schemas.codec import SchemaText, head_of
from penstock.client.schemas.json_values import avro_decoder, plain
from tests.client.tables.samples import fields_in, record_of, table_of, text_of

pytestmark = pytest.mark.long

PRICE = {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}
FIXED = PRICE | {"type": "fixed", "name": "Price", "size": 3}
DIGITS = (123456).to_bytes(3)


@pytest.mark.parametrize(
    ("kind", "data", "shown"),
    [
        (PRICE, b"\6" + DIGITS, "1234.56"),
        (PRICE, b"\6" + (-123456).to_bytes(3, signed=True), "-1234.56"),
        (FIXED, DIGITS, "1234.56"),
        (record_of(a=FIXED, b=["null", "Price"]), DIGITS + b"\2" + DIGITS, {"a": "1234.56", "b": "1234.56"}),
        ({"type": "array", "items": PRICE}, b"\2\6" + DIGITS + b"\0", ["1234.56"]),
    ],
)
def test_it_is_read_exactly(kind: dict, data: bytes, shown: object) -> None:
    written = SchemaText("avro", json.dumps(kind))
    decoders = avro_decoder(written), Schema.as_written().decoder(written), Schema(kind, format="avro").decoder(written)
    assert [plain(decode(head_of(1) + data)) for decode in decoders] == [shown] * 3


def test_it_is_read_exactly_with_another_version_of_the_schema() -> None:
    reader = record_of(price=PRICE | {"precision": 10}, tax=PRICE)
    reader["fields"][1]["default"] = DIGITS.decode("latin-1")
    decode = Schema(reader).decoder(text_of("avro", record_of(price=PRICE)))
    assert decode(head_of(1) + b"\6" + DIGITS) == {"price": Decimal("1234.56"), "tax": Decimal("1234.56")}


def test_it_is_not_written() -> None:
    with pytest.raises(InvalidRequestError, match="precision"):
        Schema(record_of(price=PRICE)).codec("avro").encode({"price": Decimal("1234.56")})


def test_a_table_keeps_its_bytes_if_the_column_is_too_narrow() -> None:
    values = [head_of(1) + b"\6" + DIGITS, head_of(1) + b"\4" + (1234).to_bytes(2)]
    table = table_of(values, {1: text_of("avro", record_of(price=PRICE))})
    assert str(table["price"].type) == "decimal128(4, 2)"
    assert (table["price"].to_pylist(), table["_raw"].to_pylist()) == ([None, Decimal("12.34")], [values[0], None])


def test_a_table_has_all_its_digits_in_a_column_of_text() -> None:
    schema = text_of("avro", record_of(price=PRICE | {"precision": 39}))
    table = table_of([head_of(1) + b"\x28" + int("1" * 45).to_bytes(20)], {1: schema})
    assert fields_in(table) == [{"price": "1" * 43 + ".11"}]
