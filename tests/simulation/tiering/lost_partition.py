"""A partition stays without any replica. Backups must say so, and let the records of others leave (rule 115)."""

from penstock.client import Admin, Producer
from penstock.storage import PartitionKey
from tests.simulation.backups.part import Backups
from tests.simulation.mirror.sites.programs import Program

LONELY, LIVELY = OWN_TOPICS = "lonely", "lively"
CONFIG = {"remote_storage": True, "local_retention_bytes": 1, "min_insync_replicas": 1}


class Tenant(Program):
    """Has two tiered topics with one replica each, and writes to them until it deletes them."""

    nodes = None
    """The node of each topic."""
    written = OWN_TOPICS

    async def work(self):
        kept = []  # the records for the stopped node may time out
        async with self.client(Admin) as admin, self.client(Producer) as producer:
            for topic, node_id in self.nodes.items():
                await admin.create_topic(topic, config=CONFIG, assignments=[[node_id]])
            while await self.pause(0.2):
                kept += [await producer.send(topic, self._unique().encode()) for topic in self.written]
            await producer.flush()
            for topic in self.nodes:
                await admin.delete_topic(topic)


class LostPartition:
    """Stops the node of one topic in a cluster that is otherwise sound, and starts it again."""

    def __init__(self, world, value):
        self._world, machines = world, list(world.machines.values())
        self._lost = machines.pop(int(value * len(machines)))
        self._machines = {LONELY: self._lost, LIVELY: machines[0]}
        self._tenant = Tenant(world.workload._site("tenant"), world)
        self._tenant.nodes = {topic: machine.node_id for topic, machine in self._machines.items()}

    def run(self):
        world, lost = self._world, self._lost
        world.start_client(self._tenant)
        world._await(lambda: self._still_on_disk(LONELY, 2), "no record leaves the disks")
        self._tenant.written = (LIVELY,)
        world.pass_time(0.3)
        world.trace("stays", "without a replica", lost.node_id)
        lost.is_out = True
        lost.process.loop.run(lost.broker.stop)
        world._await(lambda: "it runs" if lost.is_up else None, "the node does not stop")
        for _ in range(2):
            end = world.checks.truth(self._key(LIVELY)).end + 1
            world._await(lambda end=end: self._still_on_disk(LIVELY, end), "one partition holds the others back")
        world._await(self._untold, "backups hide a failure")
        world.checks.count("partitions that stay without a replica")
        lost.is_out = False
        world.start(lost)
        self._tenant.finish()
        world._await(lambda: None if self._tenant.done else "the tenant", "not ended")

    def _key(self, topic):
        return PartitionKey(self._world.checks.image.topic_ids.get(topic, b""), 0)

    def _still_on_disk(self, topic, end):
        partition = self._machines[topic].broker.replicas.find(self._key(topic))
        return None if partition is not None and partition.local_start >= end else f"offset {end - 1} of {topic}"

    def _untold(self):
        world = self._world
        if not world.part(Backups).newest().manifest.is_incomplete:
            return "the manifest is complete"
        if not world.backups[0].error:
            return "the run has succeeded"
        return None if world.checks.image.tier_location.report.failure else "the cluster has no report of it"
