"""kafka-python's consumer with `CooperativeStickyAssignor`, by the rules of kafka/coordinator in version 3.0."""

from tests.simulation.members.java import JavaClassic
from tests.simulation.members.process import NOTHING


class KafkaPython(JavaClassic):
    """It follows Java's classic consumer, except:

    - A JoinGroup names what the latest SyncGroup has told, even if it has lost that since, and no generation.
    - If it loses its id or generation in the middle of a rebalance, it keeps its partitions.
    """

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._told = NOTHING

    def join_group(self, owned, generation):
        return super().join_group(self._told, -1)

    async def _complete(self, told):
        if all(topic in self.topics for topic, _ in told):
            self._told = told
        await super()._complete(told)

    def _reset(self, *, keeps_id=False):
        must_prepare = self._must_prepare or self._state == "stable"
        super()._reset(keeps_id=keeps_id)
        self._must_prepare = must_prepare
