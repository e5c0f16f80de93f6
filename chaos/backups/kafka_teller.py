"""A teller of penstock.chaos.bank with confluent-kafka. Its arguments are addresses and a seed. Any error ends it.

It assigns its partitions itself, so its group has no member that would outlast it when it is killed.
"""

import faulthandler
import random
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Message, Producer, TopicPartition

from penstock.chaos import bank
from penstock.chaos.bank import KAFKA_TELLER
from penstock.chaos.history import value_of
from penstock.chaos.member.librdkafka import CALL_TIMEOUT_S, STUCK_S, TRANSACTION_TIMEOUT_MS, with_retries
from penstock.chaos.workload.options import ORDERS

POLL_S = 0.1
MOST_RECORDS = 500


def _poll(consumer: Consumer) -> list[Message]:
    messages = consumer.consume(MOST_RECORDS, POLL_S)
    for message in messages:
        if (error := message.error()) is not None:
            raise KafkaException(error)
    return messages


def _read_balances(settings: Mapping[str, Any]) -> dict[str, bank.Balance]:
    """Read up to the high watermarks: the last balances may lie behind another teller's open transaction."""
    partitions = [TopicPartition(bank.BALANCES, index, OFFSET_BEGINNING) for index in range(bank.PARTITIONS)]
    with Consumer({**settings, "isolation.level": "read_uncommitted"}) as reader:
        ends = {one.partition: reader.get_watermark_offsets(one, CALL_TIMEOUT_S)[1] for one in partitions}
    balances, accounts = {}, bank.accounts(KAFKA_TELLER)
    with Consumer({**settings, "enable.partition.eof": True}) as reader:
        reader.assign(partitions)
        while ends:
            for message in reader.consume(MOST_RECORDS, POLL_S):
                if (key := (message.key() or b"").decode()) in accounts:
                    balances[key] = bank.Balance.decode(message.value())
                if (message.offset() or 0) >= ends.get(index := message.partition() or 0, 0):
                    ends.pop(index, None)
    return balances


def _begin(producer: Producer, consumer: Consumer, messages: Sequence[Message], writes: Sequence[bank.Write]) -> None:
    """Begin a transaction with these writes, and with the offsets after these messages."""
    producer.begin_transaction()
    for one in writes:
        producer.produce(one.topic, one.value, one.key.encode(), one.partition)
    ends = {message.partition() or 0: (message.offset() or 0) + 1 for message in messages}
    offsets = [TopicPartition(ORDERS, partition, end) for partition, end in ends.items()]
    with_retries(producer.send_offsets_to_transaction, offsets, consumer.consumer_group_metadata(), CALL_TIMEOUT_S)
    producer.flush(CALL_TIMEOUT_S)


def main(bootstrap: str, seed: str) -> None:
    """Book orders until the process is killed. Raises KafkaException."""
    rng = random.Random(seed)  # noqa: S311  to be repeatable, not secret
    faulthandler.dump_traceback_later(STUCK_S, exit=True)
    common: dict[str, Any] = {"bootstrap.servers": bootstrap, "log_level": 0, "reconnect.backoff.max.ms": 1_000}
    producer = Producer(common | {"transactional.id": KAFKA_TELLER, "transaction.timeout.ms": TRANSACTION_TIMEOUT_MS})
    with_retries(producer.init_transactions, CALL_TIMEOUT_S)
    settings = common | {"group.id": KAFKA_TELLER, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    balances, consumer = _read_balances(settings), Consumer(settings)
    consumer.assign([TopicPartition(ORDERS, index) for index in range(bank.PARTITIONS)])
    while True:
        faulthandler.dump_traceback_later(STUCK_S, exit=True)
        if not (messages := _poll(consumer)):
            continue
        orders = [value_of(message.value()) for message in messages]
        changed = bank.book(KAFKA_TELLER, balances, orders)
        writes = bank.writes(KAFKA_TELLER, orders, changed)
        if rng.random() < bank.ABORT_SHARE:
            _begin(producer, consumer, messages, [*writes, bank.ABORTED_WRITE])
            with_retries(producer.abort_transaction, CALL_TIMEOUT_S)
        _begin(producer, consumer, messages, writes)
        time.sleep(rng.choice(bank.OPEN_S))
        with_retries(producer.commit_transaction, CALL_TIMEOUT_S)
        balances |= changed


if __name__ == "__main__":
    main(*sys.argv[1:])
