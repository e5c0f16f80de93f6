"""The program of `events` with confluent-kafka."""

import itertools
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any

from confluent_kafka import AcknowledgeType, Consumer, KafkaException, Message, Producer, ShareConsumer, TopicPartition

from tests.suites.second_site.events import ORDERS, PARCELS, PARTITIONS, PAUSE_S, TIMEOUT_MS, Voice, new_order

CLIENT = "librdkafka"
TIMEOUT_S = TIMEOUT_MS / 1000
MOST_RECORDS = 500


def settings_of(name: str) -> dict[str, Any]:
    """Return the settings with which a client soon gives up a site that is silent."""
    return {
        "bootstrap.servers": name,
        "socket.timeout.ms": TIMEOUT_MS // 2,
        "socket.connection.setup.timeout.ms": TIMEOUT_MS,
        "reconnect.backoff.max.ms": 1_000,
        "metadata.recovery.rebootstrap.trigger.ms": 3 * TIMEOUT_MS,
    }


def place_of(sent: Message) -> tuple[object, ...]:
    """Return the words that follow `acked`."""
    return sent.topic(), sent.partition(), sent.offset(), (sent.value() or b"").decode()


class Roles:
    """Each method runs until it is told to end, or fails."""

    def __init__(self, name: str, voice: Voice) -> None:
        self._settings = settings_of(name)
        self._voice = voice

    def keep(self, role: Callable[[], None]) -> None:
        """Run a role again after each error."""
        while True:
            try:
                role()
            except (KafkaException, SystemError) as error:  # the latter wraps a fatal error that a callback has met
                self._voice.tell("failed", role.__name__, error)
                time.sleep(PAUSE_S)
            else:
                self._voice.tell("ended", role.__name__)
                return

    def send(self) -> None:
        def tell(error: object, sent: Message) -> None:
            self._voice.tell(*(("failed", "record", error) if error else ("acked", *place_of(sent))))

        producer, turns = Producer({**self._settings, "enable.idempotence": True}), itertools.count()
        while self._voice.sends:
            producer.produce(ORDERS, new_order(CLIENT), partition=next(turns) % PARTITIONS, on_delivery=tell)
            time.sleep(PAUSE_S)
            producer.poll(0)
        producer.flush()

    def ship(self) -> None:
        own = {"transactional.id": f"ship-{CLIENT}", "transaction.timeout.ms": TIMEOUT_MS}
        producer = Producer({**self._settings, **own})
        producer.init_transactions(TIMEOUT_S)
        with closing(self._member("ship")) as consumer:
            while self._voice.runs:
                if orders := self._polled(consumer):
                    self._ship(producer, consumer, orders)

    def _ship(self, producer: Producer, consumer: Consumer, orders: list[Message]) -> None:
        parcels: list[Message] = []
        producer.begin_transaction()
        for one in orders:
            value = f"{CLIENT}:".encode() + (one.value() or b"")
            producer.produce(PARCELS, value, partition=one.partition(), on_delivery=lambda _, m: parcels.append(m))
        offsets = {one.partition(): TopicPartition(ORDERS, one.partition(), one.offset() + 1) for one in orders}
        producer.send_offsets_to_transaction(list(offsets.values()), consumer.consumer_group_metadata(), TIMEOUT_S)
        producer.commit_transaction(TIMEOUT_S)
        for parcel in parcels:
            self._voice.tell("acked", *place_of(parcel))

    def bill(self) -> None:
        """It commits as most programs do: automatically, what the polls before have returned."""
        with closing(self._member("bill", {"enable.auto.commit": True, "auto.commit.interval.ms": 200})) as consumer:
            while self._voice.runs:
                for one in self._polled(consumer):
                    self._voice.tell("bill", one.value().decode())

    def mail(self) -> None:
        own = {"group.id": f"mail-{CLIENT}", "share.acknowledgement.mode": "explicit"}
        with ShareConsumer({**self._settings, **own}) as consumer:
            consumer.subscribe([ORDERS])
            while self._voice.runs:
                if jobs := [one for one in consumer.poll(PAUSE_S) if one.error() is None]:
                    for job in jobs:
                        self._voice.tell("mail", job.value().decode())
                        consumer.acknowledge(job, AcknowledgeType.ACCEPT)
                    consumer.commit_sync(TIMEOUT_S)
                    time.sleep(PAUSE_S)

    def _member(self, role: str, more: dict[str, Any] | None = None) -> Consumer:
        own = {"group.id": f"{role}-{CLIENT}", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        times = {"session.timeout.ms": TIMEOUT_MS, "heartbeat.interval.ms": 1_000}
        consumer = Consumer({**self._settings, **own, **times, **(more or {})})
        consumer.subscribe([ORDERS])
        return consumer

    def _polled(self, consumer: Consumer) -> list[Any]:
        polled = consumer.consume(MOST_RECORDS, 2 * PAUSE_S)
        for error in filter(None, (one.error() for one in polled)):
            if error.fatal():
                raise KafkaException(error)
        return [one for one in polled if one.error() is None]


if __name__ == "__main__":
    roles = Roles(sys.argv[1], Voice(sys.argv[2]))
    for one in (roles.send, roles.ship, roles.bill, roles.mail):
        threading.Thread(target=roles.keep, args=(one,)).start()
    signal.pause()
