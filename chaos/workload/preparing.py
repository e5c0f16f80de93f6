"""Creates the topics that the clients of a chaos run write to, and waits until all their partitions have leaders."""

import asyncio

from penstock.chaos.workload.options import Access, TopicPlan
from penstock.chaos.workload.process import Common, Process, WorkloadError
from penstock.client import Admin, PenstockError, TopicExistsError
from penstock.client.errors import is_retriable

RETRY_S = 0.25
TIMEOUT_MS = 10_000


class Preparer(Process):
    """Creates the workload's topics and waits until they are ready."""

    def __init__(self, common: Common, host: str, access: Access) -> None:
        super().__init__(common, host, "prepare", 1, access)
        self._last_error = "no answer"
        self._may_have_created = False

    async def prepare(self, patience_s: float) -> None:
        """Create the topics. Raises WorkloadError after `patience_s`, or if a topic cannot be created."""
        try:
            async with asyncio.timeout(patience_s), self.access.admin(TIMEOUT_MS) as admin:
                for plan in self.common.options.topics:
                    await self._make(admin, plan)
                    await self._await_leaders(admin, plan)
        except TimeoutError:
            message = f"the topics could not be created within {patience_s:.0f} s; last error: {self._last_error}"
            raise WorkloadError(message) from None

    async def _make(self, admin: Admin, plan: TopicPlan) -> None:
        self._may_have_created = False
        while True:
            if await self._create(admin, plan):
                return
            await asyncio.sleep(RETRY_S)

    async def _create(self, admin: Admin, plan: TopicPlan) -> bool:
        name = self.common.topic(plan.name)
        fields = {"topic": name, "partitions": plan.partitions, "replication": plan.replication}
        config = {"config": dict(plan.config)} if plan.config else {}
        pending = self.invoke("create_topic", **fields, **config)
        try:
            topic = await admin.create_topic(name, plan.partitions, plan.replication, plan.config)
        except PenstockError as error:
            self._last_error = str(error)
            name_before = self.name
            self.refused(pending, error)
            if isinstance(error, TopicExistsError) and self._may_have_created:
                return True  # an earlier attempt created it, but its answer was lost
            # `refused` gives the process a new name if the outcome is unknown.
            self._may_have_created = self._may_have_created or self.name != name_before
            if self.name == name_before and not is_retriable(error):
                raise WorkloadError(f"topic {name!r} cannot be created: {error}") from error
            return False
        self.ok(pending, topic_id=topic.topic_id.hex())
        return True

    async def _await_leaders(self, admin: Admin, plan: TopicPlan) -> None:
        while True:
            try:
                await admin.list_offsets(self.common.topic(plan.name))
            except PenstockError as error:
                self._last_error = str(error)
                await asyncio.sleep(RETRY_S)
            else:
                return
