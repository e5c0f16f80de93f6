"""The nemesis, as in Jepsen: it injects the faults of a plan, heals them, and records both in the run's history.

Every injected fault is healed, even if another fault fails or the run is cancelled. A fault that is not possible here
is recorded as `skipped`, and one that fails as `failed`, with the reason as `detail`. The other faults continue.

Waves (overlapping faults, `plan.waves`) keep the quiet time between them: if one takes longer than planned, all later
ones are delayed. A fault's length counts from when it is in effect.

Majority: each fault says whether a majority of the nodes and min_insync replicas of each partition keep working under
it alone. If all active faults together could break that, none of them may claim it. Then the newest one has
`majority: false` in its `injected` entry, and each earlier one that claimed a majority gets a second `injected` entry
with `majority: false`. This holds until that fault is healed, even if the other one is healed first. So the latest
`injected` entry of an id counts from its time on.
"""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from penstock.chaos.ending import to_the_end
from penstock.chaos.faults.base import Effect, Fault, Injected, Site
from penstock.chaos.faults.targets import majority_without
from penstock.chaos.history import Recorder
from penstock.chaos.plan import Plan, Planned, waves

PROCESS = "nemesis"
INJECT_TIMEOUT_S = 180.0
"""An injection that takes longer counts as failed."""
HEAL_TIMEOUT_S = 300.0
"""Healing that takes longer counts as failed."""


@dataclass(slots=True)
class _Active:
    """A fault in effect that is not being healed yet."""

    planned: Planned
    injected: Injected
    effect: Effect
    """The effect as last recorded."""


class Nemesis:
    """Performs one plan once. Use it from one event loop."""

    def __init__(self, site: Site, plan: Plan, recorder: Recorder, faults: Mapping[str, Fault]) -> None:
        self._site = site
        self._plan = plan
        self._recorder = recorder
        self._faults = faults
        self._active: dict[int, _Active] = {}
        """Active faults by planned id, in the order of injection."""

    async def run(self) -> None:
        """Perform the plan. Its times count from now by the recorder's clock. In the end all faults are healed.

        Errors of faults are recorded, not raised. If cancelled, it first heals all active faults.
        """
        began = self._recorder.now()
        try:
            for wave in waves(self._plan):
                await self._until(began + wave[0].at_s)
                late_s = self._recorder.now() - began - wave[0].at_s
                async with asyncio.TaskGroup() as group:
                    for planned in wave:
                        group.create_task(self._perform(planned, began + late_s))
                took_s = self._recorder.now() - began
                began += max(0.0, took_s - max(planned.end_s for planned in wave))
        finally:
            await self.heal_all()

    async def heal_all(self) -> None:
        """Heal all active faults, even if this is cancelled."""
        await to_the_end(self._heal_these(list(self._active)))

    async def _heal_these(self, numbers: list[int]) -> None:
        await asyncio.gather(*(self._heal(number) for number in numbers))

    async def _until(self, at_s: float) -> None:
        await asyncio.sleep(max(0.0, at_s - self._recorder.now()))

    async def _perform(self, planned: Planned, began: float) -> None:
        await self._until(began + planned.at_s)
        # Never cancelled half way: a fault that was partly injected must still be healed.
        if not await to_the_end(self._inject(planned)):
            return
        try:
            await self._until(self._recorder.now() + planned.duration_s)
        finally:
            await to_the_end(self._heal(planned.id))

    async def _inject(self, planned: Planned) -> bool:
        try:
            fault = self._faults[planned.fault]
            if reason := fault.missing(self._site):
                self._note(planned, "skipped", detail=reason)
                return False
            self._note(planned, "inject", params=planned.params)
            async with asyncio.timeout(INJECT_TIMEOUT_S):
                injected = await fault.inject(self._site, planned.params)
        except Exception as error:  # noqa: BLE001  a fault's defect is recorded; it must not end the run
            self._record_failure(planned, "injected", error)
            return False
        self._add(planned, injected)
        return True

    def _add(self, planned: Planned, injected: Injected) -> None:
        """Record that the fault is in effect. Has no await, so the entries and `_active` always agree."""
        earlier = list(self._active.values())
        active = _Active(planned, injected, injected.effect)
        self._active[planned.id] = active
        loses_majority = bool(earlier) and self._break_majority([*earlier, active])
        if loses_majority:
            active.effect = replace(active.effect, majority=False)
        self._record_injected(active)
        for other in earlier:
            if loses_majority and other.effect.majority:
                other.effect = replace(other.effect, majority=False)
                self._record_injected(other)

    def _break_majority(self, together: list[_Active]) -> bool:
        affected = {node_id for active in together for node_id in active.effect.nodes}
        return not majority_without(self._site.cluster.voters, affected)

    async def _heal(self, number: int) -> None:
        active = self._active.pop(number, None)
        if active is None:
            return
        self._note(active.planned, "heal")
        try:
            async with asyncio.timeout(HEAL_TIMEOUT_S):
                hit = await active.injected.heal()
        except Exception as error:  # noqa: BLE001  as in _inject
            self._record_failure(active.planned, "healed", error)
            return
        self._note(active.planned, "healed", hit=hit.hit, evidence=hit.evidence, unrepaired=hit.unrepaired)

    def _record_injected(self, active: _Active) -> None:
        effect = active.effect
        self._note(
            active.planned,
            "injected",
            detail=effect.detail,
            nodes=effect.nodes,
            majority=effect.majority,
            cut_hosts=effect.cut_hosts,
        )

    def _record_failure(self, planned: Planned, not_done: str, error: Exception) -> None:
        self._note(planned, "failed", detail=f"not {not_done}: {type(error).__name__}: {error}")

    def _note(self, planned: Planned, phase: str, **fields: Any) -> None:
        self._recorder.note(PROCESS, "fault", id=planned.id, fault=planned.fault, phase=phase, **fields)
