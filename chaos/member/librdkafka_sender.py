"""A producer process of a chaos run that uses confluent-kafka. penstock.chaos.programs describes its commands."""

import functools
import json
import os
import queue
import socket
import threading
from collections.abc import Iterable
from typing import Any

from confluent_kafka import KafkaError, KafkaException, Message, Producer

from penstock.chaos.history import payload
from penstock.chaos.member.plan import SenderPlan
from penstock.chaos.member.voice import Voice

TICK_S = 0.05
DELIVERY_TIMEOUT_MS = 60_000


def live(plan: SenderPlan, connection: socket.socket, reader: Iterable[bytes]) -> None:
    """Send the records that the runner (the run's main process) asks for, until it says `leave`."""
    voice = Voice(connection, plan.clock_zero)
    orders: queue.SimpleQueue[dict[str, Any]] = queue.SimpleQueue()
    threading.Thread(target=_read, args=(reader, orders), daemon=True).start()
    producer = Producer(
        {
            "bootstrap.servers": plan.bootstrap,
            "client.id": f"chaos-{os.getpid()}",
            "enable.idempotence": True,
            "message.timeout.ms": DELIVERY_TIMEOUT_MS,
            "log_level": 0,
        }
    )
    voice.ready()
    try:
        while (order := _next(orders, producer))["order"] == "send":
            _send(producer, voice, order)
        producer.flush()
    except KafkaException as error:
        voice.ended(error)


def _read(reader: Iterable[bytes], orders: queue.SimpleQueue[dict[str, Any]]) -> None:
    for line in reader:
        orders.put(json.loads(line))
    os._exit(1)  # the runner has ended


def _next(orders: queue.SimpleQueue[dict[str, Any]], producer: Producer) -> dict[str, Any]:
    """Wait for an order, and report outcomes meanwhile. Raises KafkaException if the producer has failed for good."""
    while True:
        producer.poll(0)
        try:
            return orders.get(timeout=TICK_S)
        except queue.Empty:
            continue


def _send(producer: Producer, voice: Voice, order: dict[str, Any]) -> None:
    value = order["value"]
    on_delivery = functools.partial(_report_delivery, voice, value)
    try:
        producer.produce(order["topic"], payload(value), partition=order["partition"], on_delivery=on_delivery)
    except KafkaException as error:  # raised while the client believes that the topic does not exist
        if error.args[0].fatal() or error.args[0].name() == "_FATAL":
            raise
        voice.not_sent(value, error)


def _report_delivery(voice: Voice, value: int, error: KafkaError | None, message: Message) -> None:
    if error is None:
        offset = message.offset()
        voice.sent(value, -1 if offset is None else offset)
    else:
        voice.not_sent(value, KafkaException(error))
