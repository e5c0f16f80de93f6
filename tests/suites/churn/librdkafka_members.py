"""A program that runs librdkafka's members of a churn, each in a thread. `playing` says what it reads and prints."""

import os
import queue
import sys
import threading
import time
import traceback
from collections.abc import Iterable, Sequence

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

POLL_S = 0.1


class Member:
    """One member. Its thread takes its commands between polls."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._commands: queue.SimpleQueue[tuple[str, Sequence[str]]] = queue.SimpleQueue()
        self._slow_until = {"slow-assign": 0.0, "slow-revoke": 0.0}
        self._consumer: Consumer | None = None
        self._settings: dict[str, str] = {}
        self._polled_at = 0.0
        threading.Thread(target=self._run, name=name, daemon=True).start()

    def tell(self, action: str, words: Sequence[str]) -> None:
        if action in self._slow_until:
            self._note(action, words)
            self._slow_until[action] = time.monotonic() + float(words[0])
        else:
            self._commands.put((action, words))

    def _run(self) -> None:
        try:
            while True:
                if self._consumer is None or not self._commands.empty():
                    self._obey(*self._commands.get())
                if self._consumer is not None:
                    self._poll()
        except Exception as error:  # noqa: BLE001  the judge reports it
            traceback.print_exc()
            self._note("failed", repr(error).split())

    def _obey(self, action: str, words: Sequence[str]) -> None:
        topics = [word for word in words if "=" not in word]
        self._note(action, topics)
        match action:
            case "start":
                self._settings = dict(word.split("=", 1) for word in words if "=" in word)
                self._consumer = Consumer({**self._settings, "debug": "cgrp"})
                self._subscribe(topics)
            case "subscribe":
                self._subscribe(topics)
            case "unsubscribe":
                self._consumer.unsubscribe()
            case "poll-late":
                self._note("stalled", at=self._polled_at)
                time.sleep(float(words[0]))
                self._note("resumed")
            case "close":
                self._close()

    def _close(self) -> None:
        """A cooperative librdkafka without partitions sends no LeaveGroup when it closes, unless it has unsubscribed.

        Either server then waits for its session timeout, and luck would decide which of them has to.
        """
        is_cooperative = self._settings.get("partition.assignment.strategy") == "cooperative-sticky"
        if is_cooperative and "group.instance.id" not in self._settings and not self._consumer.assignment():
            self._consumer.unsubscribe()
        self._consumer.close()
        self._consumer = None
        self._note("closed")

    def _subscribe(self, topics: list[str]) -> None:
        self._consumer.subscribe(topics, on_assign=self._assigned, on_revoke=self._revoked, on_lost=self._lost)

    def _poll(self) -> None:
        self._polled_at = time.monotonic()
        message = self._consumer.poll(POLL_S)
        error = None if message is None else message.error()
        if error is not None and (error.fatal() or error.code() == KafkaError._FATAL):
            raise KafkaException(error)

    def _assigned(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        self._note("assigned", _names(partitions))
        if partitions:
            self._linger("slow-assign")

    def _revoked(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        if partitions:
            self._linger("slow-revoke")
        self._note("revoked", _names(partitions))

    def _lost(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        self._note("lost", _names(partitions))

    def _linger(self, action: str) -> None:
        time.sleep(max(0.0, self._slow_until[action] - time.monotonic()))

    def _note(self, kind: str, words: Iterable[str] = (), at: float | None = None) -> None:
        _print(at or time.monotonic(), self._name, kind, *words)


def _names(partitions: list[TopicPartition]) -> list[str]:
    return sorted(f"{one.topic}-{one.partition}" for one in partitions)


def _print(*words: object) -> None:
    os.write(sys.stdout.fileno(), f"{' '.join(map(str, words))}\n".encode())  # one write: threads do not mix lines


def main() -> None:
    members: dict[str, Member] = {}
    _print(time.monotonic())
    for line in sys.stdin:
        name, action, *words = line.split()
        if name not in members:
            members[name] = Member(name)
        members[name].tell(action, words)
    os._exit(0)


if __name__ == "__main__":
    main()
