"""Five voters lose two that share a partition of an internal topic. Groups, queues and transactions must go on.

The scenes differ in what the cluster was like when its internal topics were created.
"""

import asyncio
from dataclasses import replace

from penstock.client import Admin, Producer
from penstock.protocol.calls import answer_of
from penstock.v1 import group_service_pb2
from penstock.v1.group_service_pb2_grpc import GroupServiceStub
from tests.simulation.lasting.clients import QUEUE
from tests.simulation.lasting.faults import COORDINATED
from tests.simulation.lasting.machines import LastingMachine
from tests.simulation.lasting.plan import SHORT_S, LastingFault, Shape
from tests.simulation.lasting.world import LastingWorld

SCENES = ("all there", "two down", "two not joined", "two observers")
LATE = (4, 5)
FOR_GOOD = 0.99
"""The value of the fault `frozen` with which a node never runs again."""


class TwoOfFive(LastingWorld):
    """See the module. The seed chooses the internal topic."""

    def __init__(self, seed, scene):
        self._scene = scene
        self._founders = (1, 2, 3) if scene == "two observers" else (1, 2, 3, *LATE)
        role = list(COORDINATED)[seed % len(COORDINATED)]
        plan = tuple(LastingFault("frozen", victim, role, FOR_GOOD) for victim in (0, 1))
        super().__init__(seed, plan, Shape(5, gap_s=4.0, watch_s=SHORT_S, stops_a_node=False, awaits_return=False))
        self.options = replace(self.options, voters=len(self._founders))
        self.lasting._victim = self._replica

    def _machine(self, node_id):
        return LastingMachine(self, node_id, founding=node_id in self._founders)

    @property
    def voters(self):
        return {node_id: self.nodes[node_id].peer_address for node_id in self._founders}

    def _replica(self, fault):
        image = self.checks.image
        return self.nodes[image.partition(image.topic_ids[COORDINATED[fault.role]], 0).replicas[fault.victim]]

    def _set_up(self):
        first = [one for one in self.core if self._scene != "two not joined" or one.node_id not in LATE]
        for machine in first:
            self.start(machine)
        self._await(lambda: next((one.host for one in first if not one.is_serving), None), "not serving")
        if self._scene == "two down":
            for node_id in LATE:
                self.lose(self.nodes[node_id], silently=False)
            self._await(lambda: next((n for n in LATE if not self.checks.image.nodes[n].fenced), None), "not fenced")
        self._operate(self._use_internal_topics())
        super()._set_up()
        self._operate(self._use_all_nodes())
        self._await(self._out_of_sync, "not in sync")

    def _client(self, kind, **options):
        client = kind(self.bootstrap, **options)
        client._dependencies = self.oracle.dependencies()
        return client

    async def _use_internal_topics(self):
        channel = self.oracle.channel(self.nodes[1])
        request = group_service_pb2.FindCoordinatorRequest(group_id="any")
        await answer_of(GroupServiceStub(channel).FindCoordinator(request, timeout=30.0))
        await channel.close()
        async with self._client(Admin) as admin, self._client(Producer, transactional_id="any"):
            await admin.create_queue(QUEUE)
            await admin.describe_queue(QUEUE)

    async def _use_all_nodes(self):
        """Make all nodes voters, and let the clients' own topics survive the loss of any two."""
        async with self._client(Admin) as admin:
            for node_id in sorted(self.nodes.keys() - self._founders):
                await admin.add_voter(node_id)
                while (await admin.describe_cluster()).voter_change is not None:  # noqa: ASYNC110  the cluster's state
                    await asyncio.sleep(0.2)
            for topic in await admin.list_topics():
                await admin.reassign_partitions((await admin.plan_replication_factor(topic.name, 5)).replicas)
