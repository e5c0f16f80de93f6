"""Apache Kafka as a peer: three brokers in KRaft mode on loopback, and a Python client, confluent-kafka (librdkafka).

Two names, which differ in one setting of the topics, so that they can take turns on the same brokers:

- `kafka`: the default. A broker writes records to the page cache, and the system decides when they go to disk. Records
  are safe because of the replicas. Kafka's documentation recommends this.
- `kafka-synced`: flush.messages=1. Each append is followed by fsync: on the leader before it answers, on a
  follower before it fetches again and so acknowledges the records. An acknowledgement then means the same as in
  Penstock, so this is the mode to compare Penstock with.

Where an acknowledged record is, with three replicas in sync, min.insync.replicas=2 and no unclean election:

    acks              kafka                                       kafka-synced
    leader (acks=1)   in the leader's memory; lost if its         on the leader's disk; lost with this disk, or if a
                      machine fails or another broker leads       broker without the record becomes leader
    all (acks=all)    in the memory of every in-sync replica;     on the disk of every in-sync replica (at least two);
                      survives the failure of one machine, but    survives a power failure of all machines at once
                      not a power failure of all

The page cache survives the end of a process, so this loses nothing in either mode.

`config` has the brokers' settings: the defaults of the version in pom.xml, with the heap size and garbage collector of
Kafka's start scripts, three replicas for internal topics, at least two in sync, no unclean election, and no automatic
creation of topics. Each broker is also a controller, so there are three processes, as in every other system. Leaders
are spread evenly over the brokers. After each start the brokers get load (`warming`), so that Java compiles the hot
code: in the full form until their latency is steady, in the short form for some seconds.

`settings` has the client's settings. It uses librdkafka's default batch size, unless the size is what is measured.
librdkafka is idempotent only with acks=all. The consumer is assigned all partitions, since joining a group takes
seconds that are not reading. librdkafka does not check CRCs (its default). Before a `consume` workload is measured,
another consumer reads the first `warm_records`, even after a restart: brokers keep no records in their own memory.

`queue` uses a share group. The partition's leader keeps locks in memory only, and confirms an acknowledgement when the
share coordinator has written it to `__share_group_state`, which is replicated and flushed like any other topic. In the
full form, share groups get a warm-up of their own before their first workload.
"""

from benchmarks.peers.kafka.brokers import KafkaSystem
from benchmarks.peers.kafka.config import SYNCED
from benchmarks.system import Driver, System
lazy from benchmarks.peers.kafka.client import KafkaDriver


def system(name: str) -> System:
    """Return the brokers. Raises KeyError for an unknown name."""
    return KafkaSystem(name, synced=SYNCED[name])


def driver(name: str) -> Driver:
    """Return the client, which is the same for both names. Raises KeyError for an unknown name."""
    if name not in SYNCED:
        raise KeyError(name)
    return KafkaDriver()
