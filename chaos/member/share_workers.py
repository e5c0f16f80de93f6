"""Queue workers of a chaos run that use confluent-kafka's ShareConsumer, each in a thread.

The client does not reveal when a lease began. But it fetches only when it has no records left, so no lease began before
the previous poll that returned records. It cannot extend a lease, and it cannot put a job back with a delay or without
counting the delivery.
"""

import socket
import threading
import time
from collections.abc import Sequence
from typing import Any

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer

from penstock.chaos.history import value_of
from penstock.chaos.member.jobs import Habits, Orders, Taken, WorkerVoice
from penstock.chaos.member.plan import WorkersPlan

POLL_TIMEOUT_S = 0.5
CALL_TIMEOUT_S = 15.0
RETRY_S = 0.2
_TYPES = {"done": AcknowledgeType.ACCEPT, "again": AcknowledgeType.RELEASE, "give_up": AcknowledgeType.REJECT}


def live(plan: WorkersPlan, connection: socket.socket, orders: Orders) -> None:
    """Run the workers until they are told to leave."""
    threads = [threading.Thread(target=ShareWorker(plan, index, connection, orders).run) for index in range(plan.count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


class ShareWorker:
    """Polls, works on the records together, and acknowledges each."""

    def __init__(self, plan: WorkersPlan, index: int, connection: socket.socket, orders: Orders) -> None:
        self._plan = plan
        self._name = f"{plan.name}/{index}"
        self._orders = orders
        self._habits = Habits(plan, index, orders)
        self._voice = WorkerVoice(connection, plan, index)

    def run(self) -> None:
        """Run until told to leave."""
        settings = {
            "bootstrap.servers": self._plan.bootstrap,
            "client.id": self._name,
            "group.id": self._plan.queue,
            "share.acknowledgement.mode": "explicit",
            "max.poll.records": self._plan.most_jobs,
            "reconnect.backoff.max.ms": 1_000,
            "log_level": 0,
        }
        try:
            with ShareConsumer(settings) as consumer:
                self._run(consumer)
        except Exception as error:  # noqa: BLE001  the runner must hear of it, whatever it is
            self._voice.ended(error)

    def _run(self, consumer: Any) -> None:
        earliest_lease = self._voice.now()
        consumer.subscribe(list(self._plan.topics))
        while not self._orders.is_leaving:
            began = self._voice.now()
            if messages := self._poll(consumer):
                jobs = [
                    (m.topic(), m.partition(), m.offset(), value_of(m.value()), m.delivery_count()) for m in messages
                ]
                taken = self._voice.took(earliest_lease, jobs, lease_s=self._plan.lease_s)
                earliest_lease = began
                time.sleep(self._habits.work()[1])
                self._settle(consumer, messages, taken)

    def _poll(self, consumer: Any) -> list[Any]:
        try:
            messages = list(consumer.poll(POLL_TIMEOUT_S))
        except KafkaException as error:
            if error.args[0].fatal():
                raise
            time.sleep(RETRY_S)
            return []
        for message in messages:
            if message.error() is not None:
                raise KafkaException(message.error())
        return messages

    def _settle(self, consumer: Any, messages: Sequence[Any], taken: Sequence[Taken]) -> None:
        drawn = [self._habits.outcome(value_of(message.value()))[0] for message in messages]
        actions = [action if action in _TYPES else "again" for action in drawn]
        number = self._voice.settles((job, action, 0.0) for job, action in zip(taken, actions, strict=True))
        for message, action in zip(messages, actions, strict=True):
            consumer.acknowledge(message, _TYPES[action])
        try:
            answers = consumer.commit_sync(CALL_TIMEOUT_S)
        except KafkaException as error:
            self._voice.not_settled(number, error)
            return
        # An error applies to a whole partition, in which other records may have been settled.
        confirmed = {(partition.topic, partition.partition) for partition, error in answers.items() if error is None}
        self._voice.settled(number, ["ok" if (job.topic, job.partition) in confirmed else "unknown" for job in taken])
