"""Models as applications have them, with all types that have schemas."""

import enum
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Annotated, Literal, NewType
from uuid import UUID

import pydantic

Cents = NewType("Cents", int)


class Color(enum.Enum):
    RED = "red"
    BLUE = 2


class Address(pydantic.BaseModel):
    street: str
    zip_code: str = pydantic.Field("1", alias="zipCode")


@dataclass
class Card:
    number: str


@dataclass
class Cash:
    amount: Annotated[Decimal, pydantic.Field(max_digits=10, decimal_places=2)] = Decimal("1.50")


@dataclass
class Order:
    id: UUID
    placed: datetime
    due: date
    price: Decimal
    color: Color
    address: Address
    payment: Card | Cash | None
    cents: Cents = Cents(5)
    state: Literal["open", "done"] = "open"
    retries: Literal[1, 2, 3] = 1
    at: time = time(12, 30)
    weight: float = 0.5
    paid: bool = False
    note: str | None = None
    mixed: int | str | list[bool] = "x"
    raw: bytes = b"\xff\0"
    tags: list[str] = field(default_factory=list)
    prices: dict[str, Decimal] = field(default_factory=dict)
    numbers: set[int] = field(default_factory=set)
    history: tuple[datetime, ...] = (datetime(2020, 1, 1, tzinfo=UTC),)
    parts: list[Order] = field(default_factory=list)
    former: Order | None = None
