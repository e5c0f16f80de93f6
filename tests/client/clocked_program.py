"""A program that sets the clock, as tests do: BOOTSTRAP LIBRARY. It prints what it got."""

import asyncio
import importlib
import sys
from contextlib import AbstractContextManager
from datetime import UTC, datetime

import grpc

from penstock import client
from penstock.client import blocking

BOOTSTRAP, LIBRARY = sys.argv[1:3]
YEARS = (2020, 2100)
library = importlib.import_module(LIBRARY)


def frozen(year: int) -> AbstractContextManager[object]:
    when = datetime(year, 1, 1, tzinfo=UTC)
    return library.freeze_time(when) if LIBRARY == "freezegun" else library.travel(when, tick=False)


def with_blocking() -> None:
    with blocking.Producer(BOOTSTRAP) as producer:
        stamp = producer.send("orders", b"").result().timestamp_ms
    with blocking.Consumer(BOOTSTRAP, topics="orders", start="latest") as consumer:
        print("blocking", stamp, consumer.poll(timeout=0.01))


async def with_asyncio() -> None:
    async with client.Producer(BOOTSTRAP) as producer:
        stamp = (await (await producer.send("orders", b""))).timestamp_ms
    async with client.Consumer(BOOTSTRAP, topics="orders", start="latest") as consumer:
        print("asyncio", stamp, await consumer.poll(timeout=0.01))


async def opened_before() -> None:
    async with client.Producer(BOOTSTRAP) as producer:
        for year in YEARS:
            with frozen(year):
                print("opened before", (await (await producer.send("orders", b""))).timestamp_ms)


class Silent(grpc.GenericRpcHandler):
    def service(self, _: object) -> object:
        async def never(*_: object) -> None:
            await asyncio.Event().wait()

        return grpc.unary_unary_rpc_method_handler(never)


async def without_an_answer() -> None:
    server = grpc.aio.server(handlers=[Silent()])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with client.Admin(f"127.0.0.1:{port}", timeout_ms=200) as admin:
        with frozen(YEARS[-1]):
            try:
                await admin.list_topics()
            except client.PenstockError as error:
                print("no answer", type(error).__name__)
    await server.stop(None)


for year in YEARS:
    with frozen(year):
        with_blocking()
        asyncio.run(with_asyncio())
asyncio.run(opened_before())
asyncio.run(without_an_answer())
