"""A shop that uses Penstock: topics, records with and without schemas, groups that read them, and a queue.

The same numbers come each time.
"""

import asyncio
import json
import random
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, NamedTuple

import grpc
import pydantic
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from penstock.client import Admin, Consumer, Producer
from penstock.v1 import queue_service_pb2 as queues
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub

TOPICS: dict[str, tuple[int, dict[str, Any]]] = {
    "customers": (3, {"cleanup_policy": "compact"}),
    "orders": (6, {}),
    "page-views": (12, {"retention_ms": 7 * 86_400_000}),
    "payments": (3, {"value_schema_validation": True}),
    "shipments": (3, {}),
    "shipments-dead": (1, {}),
    "stock-changes": (6, {"retention_ms": 30 * 86_400_000}),
}
CITIES = ("Porto", "Gdańsk", "Ghent", "Malmö", "Turin", "Kyoto")
PRODUCTS = {"KETTLE-17": 39.9, "LAMP-02": 24.5, "CHAIR-11": 89.0, "MUG-30": 7.2, "RUG-08": 120.0}


class Method(Enum):
    CARD = "card"
    TRANSFER = "transfer"


@dataclass
class Payment:
    order: str
    amount: Annotated[Decimal, pydantic.Field(max_digits=10, decimal_places=2)]
    method: Method
    paid_at: datetime
    note: str | None = None


def shipment_type() -> Any:
    """Make a class like that of a .proto file."""
    fields = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="shipment.proto", package="shop", syntax="proto3")
    message = file.message_type.add(name="Shipment")
    message.field.add(name="order", number=1, type=fields.TYPE_STRING, label=1)
    message.field.add(name="parcels", number=2, type=fields.TYPE_INT32, label=1)
    message.field.add(name="city", number=3, type=fields.TYPE_STRING, label=1)
    message.field.add(name="weights_g", number=4, type=fields.TYPE_INT32, label=3)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Shipment"))


class Order(NamedTuple):
    """What one order leads to."""

    key: bytes
    value: bytes
    trace: bytes
    payment: Payment
    shipment: dict[str, Any]


def orders(start: datetime) -> Iterator[Order]:
    """Make orders without end."""
    rng = random.Random(7)
    number = 20_400
    while True:
        number += 1
        name, customer = f"A-{number}", f"C-{rng.randint(100, 999)}"
        items = [
            {"product": one, "count": rng.randint(1, 3)} for one in rng.sample(sorted(PRODUCTS), rng.randint(1, 3))
        ]
        total = round(sum(PRODUCTS[str(item["product"])] * int(str(item["count"])) for item in items), 2)
        city = rng.choice(CITIES)
        order = {"order": name, "customer": customer, "items": items, "total": total, "currency": "EUR", "city": city}
        paid_at = start + timedelta(seconds=number)
        payment = Payment(name, Decimal(str(total)), rng.choice(list(Method)), paid_at)
        weights = [rng.randint(200, 9000) for _ in items]
        yield Order(
            customer.encode(),
            json.dumps(order, ensure_ascii=False).encode(),
            f"{rng.getrandbits(64):016x}".encode(),
            payment,
            {"order": name, "parcels": len(items), "city": city, "weights_g": weights},
        )


async def open_shop(bootstrap: str, count: int) -> None:
    """Create the topics and write what so many orders lead to. Some groups have read a part of it."""
    shipment = shipment_type()
    async with Admin(bootstrap) as admin:
        for name, (partitions, config) in TOPICS.items():
            await admin.create_topic(name, partitions, config=config)
    start = datetime(2026, 3, 1, 8, tzinfo=UTC)
    async with (
        Producer(bootstrap) as producer,
        Producer(bootstrap, value_schema=Payment) as payments,
        Producer(bootstrap, value_schema=shipment) as shipments,
    ):
        for _, order in zip(range(count), orders(start), strict=False):
            headers = [("trace", order.trace), ("source", b"web")]
            await producer.send("orders", order.value, key=order.key, headers=headers)
            await producer.send("customers", json.dumps({"last_order": order.payment.order}).encode(), key=order.key)
            await payments.send("payments", order.payment, key=order.payment.order.encode())
            await shipments.send("shipments", shipment(**order.shipment), key=order.payment.order.encode())
        for one in (producer, payments, shipments):
            await one.flush()
    await asyncio.gather(*(_read(bootstrap, group, count // 2) for group in ("billing", "recommendations")))


def pack(address: str) -> None:
    """Let three workers pack some of the shipments. Few fail, and each worker ends with a job in its hands."""
    usual, rare = (
        queues.SETTLEMENT_ACTION_DONE,
        {7: queues.SETTLEMENT_ACTION_AGAIN, 13: queues.SETTLEMENT_ACTION_GIVE_UP},
    )
    with grpc.insecure_channel(address) as channel:
        stub = QueueServiceStub(channel)
        settings = queues.QueueSettings(lease={"seconds": 300}, dead_letter_topic="shipments-dead")
        stub.CreateQueue(queues.CreateQueueRequest(queue="packing", settings=settings))
        for turn, most in enumerate([100] * 12 + [1] * 3):
            take = queues.TakeRequest(queue="packing", topics=["shipments"], worker=f"packer-{turn % 3}", max_jobs=most)
            jobs, settle = stub.Take(take).jobs, queues.SettleRequest(queue="packing")
            for job in jobs if most > 1 else ():
                action = rare.get(job.offset % 97, usual)
                delay = {"seconds": 600} if action == queues.SETTLEMENT_ACTION_AGAIN else None
                settle.settlements.add(receipt=job.receipt, action=action, delay=delay)
            if settle.settlements:
                stub.Settle(settle)


async def _read(bootstrap: str, group: str, count: int) -> None:
    async with Consumer(bootstrap, topics=["orders"], group=group, auto_commit=False) as consumer:
        read = 0
        async for _ in consumer:
            read += 1
            if read >= count:
                await consumer.commit()
                return


async def trade(bootstrap: str, is_closed: threading.Event) -> None:
    """Sell and send bills until the shop closes. The bills are slower."""
    billing = asyncio.create_task(_bill(bootstrap))
    async with Producer(bootstrap) as producer:
        for order in orders(datetime.now(UTC)):
            await producer.send("orders", order.value, key=order.key)
            await producer.send("page-views", b'{"page": "/products"}', key=order.key)
            await asyncio.sleep(0.04)
            if is_closed.is_set():
                break
    billing.cancel()
    await asyncio.gather(billing, return_exceptions=True)


async def _bill(bootstrap: str) -> None:
    async with Consumer(bootstrap, topics=["orders"], group="billing") as consumer:
        async for _ in consumer:
            await asyncio.sleep(0.1)
