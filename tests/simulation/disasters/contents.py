"""What a backup or a cluster holds, in one form, so that the same checks serve for both."""

from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.client import TopicPartition
from penstock.client.backup.backup_format import METADATA, batches_in
from penstock.protocol.payload import check_payload
from penstock.storage import LogBatch
from penstock.v1.queue_service_pb2 import QueueStatePage
from tests.simulation.cluster.checks import records_of
from tests.simulation.disasters.programs import read_to_end


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None


@dataclass
class Contents:
    """The records of topics, and the progress of groups and queues."""

    logs: dict = field(default_factory=dict)
    """By topic and partition: the records by offset, in order."""
    ends: dict = field(default_factory=dict)
    positions: dict = field(default_factory=dict)
    """By group or queue, topic and partition."""
    open_jobs: set = field(default_factory=set)
    """The queue, topic, partition and offset of each unfinished job below a position."""

    def add_queue(self, name, page):
        for one in page.partitions:
            if one.cursor > 0:
                self.positions[name, one.topic, one.partition] = one.cursor
            self.open_jobs |= {(name, one.topic, one.partition, job.offset) for job in one.jobs}

    def records(self, topic):
        return [record for place, log in self.logs.items() if place[0] == topic for record in log.values()]

    def handled(self, stage):
        """Return the inputs that a stage will not get again, each with its partition."""
        return [
            (place[1], record)
            for place, log in self.logs.items()
            for offset, record in log.items()
            if offset < self.positions.get((stage.name, *place), 0)
            and (stage.name, *place, offset) not in self.open_jobs
        ]


def of_backup(manifest, objects):
    contents = Contents(positions={(one.group, one.topic, one.partition): one.offset for one in manifest.offsets})
    for queue in manifest.queues:
        contents.add_queue(queue.name, QueueStatePage.FromString(objects[METADATA + queue.state]))
    for topic in manifest.topics:
        for index, saved in enumerate(topic.partitions):
            contents.ends[topic.name, index] = saved.end
            contents.logs[topic.name, index] = {
                known.offset: Record(known.key, known.value)
                for segment in saved.segments
                for batch in batches_in(objects[segment.path])
                for known in _records_of(batch)
                if known.offset >= saved.log_start
            }
    return contents


def _records_of(stored):
    payload = stored.kafka_batch or stored.batch
    return records_of(LogBatch(stored.base_offset, stored.last_offset, 0, 0, check_payload(payload), payload))


async def of_cluster(admin, consumer):
    """Read a cluster as its users do: the positions first, and then the records."""
    contents = Contents()
    for group in await admin.list_groups():
        for place, point in (await admin.group_offsets(group.group_id)).items():
            contents.positions[group.group_id, *place] = point.offset
    for queue in await admin.list_queues():
        for page in await admin.read_queue_state(queue.name):
            contents.add_queue(queue.name, page)
    places = [TopicPartition(one.name, at) for one in await admin.list_topics() for at in range(len(one.partitions))]
    records, contents.ends = await read_to_end(consumer, places)
    contents.logs = {tuple(place): {} for place in places}
    for record in records:
        contents.logs[record.topic, record.partition][record.offset] = Record(record.key, record.value)
    return contents
