"""Does what ShareWorkers.java does, with confluent-kafka, which can neither renew nor choose an acquire mode."""

import sys
import threading
from pathlib import Path

from confluent_kafka import AcknowledgeType, ShareConsumer


def kind_of(message):
    if message.value().startswith(b"bad"):
        return AcknowledgeType.REJECT
    is_released = message.value().startswith(b"later") and message.delivery_count() == 1
    return AcknowledgeType.RELEASE if is_released else AcknowledgeType.ACCEPT


def work(server, group, topic, stop, mode):
    settings = {"bootstrap.servers": server, "group.id": group, "share.acknowledgement.mode": mode, "log_level": 2}
    with ShareConsumer(settings) as consumer:
        consumer.subscribe(topic.split(","))
        while not Path(stop).exists():
            for message in consumer.poll(0.2):
                assert message.error() is None, message.error()
                sys.stdout.write(f"took {message.value().decode()} {message.delivery_count()}\n")
                if mode == "explicit":
                    consumer.acknowledge(message, kind_of(message))
            for error in filter(None, consumer.commit_sync().values()) if mode == "explicit" else ():
                sys.stdout.write(f"refused {error}\n")
            sys.stdout.flush()


if __name__ == "__main__":
    for modes in sys.argv[5:]:
        threading.Thread(target=work, args=(*sys.argv[1:5], modes.partition(",")[0])).start()
