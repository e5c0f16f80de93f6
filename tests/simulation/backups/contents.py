"""What a backup or a cluster holds, in one form, so that the same checks serve for both."""

from dataclasses import asdict, dataclass, field
from typing import NamedTuple

from penstock.backup.formats.backup_format import METADATA, batches_in
from penstock.client import TopicPartition
from penstock.protocol.payload import check_payload
from penstock.storage import LogBatch, PartitionKey
from penstock.v1.queue_service_pb2 import QueueStatePage
from tests.simulation.backups import stored
from tests.simulation.cluster.checks import records_of


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None


@dataclass
class Contents:
    """The records of topics, and the progress of groups and queues. A place is a topic's name and a partition."""

    ids: dict = field(default_factory=dict)
    configs: dict = field(default_factory=dict)
    lineages: dict = field(default_factory=dict)
    """These three by the name of the topic. Only a cluster shows lineages."""
    logs: dict = field(default_factory=dict)
    """By place: the records by offset, in order."""
    starts: dict = field(default_factory=dict)
    ends: dict = field(default_factory=dict)
    positions: dict = field(default_factory=dict)
    """By group or queue, topic and partition."""
    sources: dict = field(default_factory=dict)
    """By the same, for queues: what dead letters call the topic."""
    open_jobs: dict = field(default_factory=dict)
    """By queue, topic, partition and offset, each unfinished job below a position: whether it is given up or
    purged, and so ends without a worker."""

    def add_queue(self, name, page):
        for one in page.partitions:
            if one.cursor > 0 and one.topic_id == self.ids.get(one.topic):
                at = name, one.topic, one.partition
                self.positions[at], self.sources[at] = one.cursor, one.source
                for job in one.jobs:
                    self.open_jobs[*at, job.offset] = job.HasField("give_up_reason") or job.offset < one.floor

    def key_of(self, place):
        return PartitionKey(self.ids[place[0]], place[1])

    def records(self, topic):
        return [record for place, log in self.logs.items() if place[0] == topic for record in log.values()]

    def finished(self, name, place):
        """Return the offsets of the records that a group or a queue will not get again."""
        position = self.positions.get((name, *place), 0)
        return [at for at in self.logs[place] if at < position and (name, *place, at) not in self.open_jobs]

    def handled(self, name):
        """Return those records of all places, each with its partition."""
        return [(place[1], log[at]) for place, log in self.logs.items() for at in self.finished(name, place)]


def of_backup(manifest, objects):
    contents = Contents(positions={(one.group, one.topic, one.partition): one.offset for one in manifest.offsets})
    rows = stored.rows_of(objects, manifest.catalog)
    for topic in manifest.topics:
        contents.ids[topic.name], contents.configs[topic.name] = bytes.fromhex(topic.topic_id), topic.config
        for index, saved in enumerate(topic.partitions):
            contents.starts[topic.name, index], contents.ends[topic.name, index] = saved.log_start, saved.end
            batches = [batch for segment in saved.segments for batch in batches_in(objects[segment.path])]
            if (row := rows.get((contents.ids[topic.name], index))) is not None:
                entries = stored.segments_of(objects, row, index)
                batches += [batch for entry in entries for batch in stored.batches_of(objects, entry, index)]
            contents.logs[topic.name, index] = records_in(batches, saved.log_start)
    for queue in manifest.queues:
        contents.add_queue(queue.name, QueueStatePage.FromString(objects[METADATA + queue.state]))
    return contents


def records_in(batches, log_start):
    """Return the records of stored batches from an offset on, by offset and in order."""
    found = (known for batch in sorted(batches, key=lambda one: one.base_offset) for known in _records_of(batch))
    return {known.offset: Record(known.key, known.value) for known in found if known.offset >= log_start}


def _records_of(batch):
    payload = batch.kafka_batch or batch.batch
    return records_of(LogBatch(batch.base_offset, batch.last_offset, 0, 0, check_payload(payload), payload))


async def read_to_end(consumer, places):
    """Return the committed records up to the high watermarks, and the starts and ends. It waits for transactions."""
    await consumer.assign(places, start="earliest")
    records, starts = [], {place: consumer.position(place) for place in places}
    ends = await consumer.end_offsets(places, "read_uncommitted")
    while any(consumer.position(place) < end for place, end in ends.items()):
        records += await consumer.poll(10_000, timeout=0.1)
    return records, starts, ends


async def of_cluster(admin, consumer):
    """Read a cluster as its users do: the positions first, and then the records."""
    topics = await admin.list_topics()
    contents = Contents({one.name: one.topic_id for one in topics}, {one.name: asdict(one.config) for one in topics})
    contents.lineages = {one.name: one.lineage for one in topics}
    for group in await admin.list_groups():
        for place, point in (await admin.group_offsets(group.group_id)).items():
            contents.positions[group.group_id, *place] = point.offset
    for queue in await admin.list_queues():
        for page in await admin.read_queue_state(queue.name):
            contents.add_queue(queue.name, page)
    places = [TopicPartition(one.name, at) for one in topics for at in range(len(one.partitions))]
    records, contents.starts, contents.ends = await read_to_end(consumer, places)
    contents.logs = {tuple(place): {} for place in places}
    for record in records:
        contents.logs[record.topic, record.partition][record.offset] = Record(record.key, record.value)
    return contents
