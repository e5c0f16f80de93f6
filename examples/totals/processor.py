"""Keeps the total of each customer's orders, and counts every order exactly once.

    python examples/totals/processor.py localhost:9092 totals-1

Start as many instances as you like, each with a name of its own: they share the partitions of `orders`. An order has
the customer as its key and an amount as its value. The new total of the customer is written to `totals`, in the same
transaction as the offset of the order. So kill an instance whenever you like, and start it again with the same name.

Both topics have the same number of partitions. So all orders and totals of a customer are in partitions with the same
number, and an instance restores its totals from the partitions of `totals` that belong to its partitions of `orders`.
"""

import asyncio
import sys

from penstock.client import Consumer, Producer, RebalanceListener, TopicPartition, TransactionAbortedError


class Totals(RebalanceListener):
    """The committed totals of the customers in this instance's partitions."""

    def __init__(self, bootstrap: str) -> None:
        self._bootstrap = bootstrap
        self.known: dict[int, dict[bytes, int]] = {}
        """By partition, then by customer."""

    async def on_assigned(self, partitions: tuple[TopicPartition, ...]) -> None:
        """Restore the totals before the first order of these partitions is read."""
        here = [TopicPartition("totals", each.partition) for each in partitions]
        restored: dict[int, dict[bytes, int]] = {each.partition: {} for each in partitions}
        async with Consumer(self._bootstrap, isolation="read_committed") as reader:
            await reader.assign(here, start="earliest")
            ends = await reader.end_offsets(here, "read_uncommitted")  # also what is still being committed
            while any(reader.position(each) < end for each, end in ends.items()):
                for total in await reader.poll():
                    restored[total.partition][total.key or b""] = int(total.value or b"0")
        self.known.update(restored)

    def on_revoked(self, partitions: tuple[TopicPartition, ...]) -> None:
        """Forget the totals: another instance changes them from now on."""
        for each in partitions:
            self.known.pop(each.partition, None)

    on_lost = on_revoked


async def count(bootstrap: str, name: str) -> None:
    """Count orders until another instance with this name starts."""
    totals = Totals(bootstrap)
    producer = Producer(bootstrap, transactional_id=name)
    consumer = Consumer(
        bootstrap,
        group="totals",
        topics=["orders"],
        instance_id=name,  # after a restart it has the same partitions again
        session_timeout_ms=3_000,  # how long its partitions stay idle after it was killed
        listener=totals,
        isolation="read_committed",
        auto_commit=False,
    )
    async with producer, consumer:
        while True:
            changed: dict[bytes, int] = {}
            known_by_customer: dict[bytes, dict[bytes, int]] = {}
            try:
                async with producer.transaction(consumer) as tx:
                    for order in await consumer.poll():
                        customer = order.key or b""
                        known = known_by_customer[customer] = totals.known[order.partition]
                        changed[customer] = changed.get(customer, known.get(customer, 0)) + int(order.value or b"0")
                    for customer, total in changed.items():
                        await tx.send("totals", b"%d" % total, key=customer)
            except TransactionAbortedError as error:
                print(f"{name}: {error}; the same orders come again", flush=True)
                continue
            for customer, total in changed.items():
                known_by_customer[customer][customer] = total


if __name__ == "__main__":
    asyncio.run(count(sys.argv[1], sys.argv[2]))
