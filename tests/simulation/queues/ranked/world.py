"""A world of queues with three topics, backlogs in them, and an operator who changes their priorities."""

import random
from dataclasses import replace
from unittest import mock

from penstock.node.coordinators.queue import priorities
from tests.simulation.cluster.plan import Action
from tests.simulation.queues import plan
from tests.simulation.queues.world import TOPICS, World

RATES = {"rank": 0.3, "burst": 1.0}
"""How often each kind comes in a second, on average."""


def short_holds(seed):
    """While this lasts, the limits of holds are those of a seed."""
    rng = random.Random(f"{seed} holds")
    return mock.patch.multiple(priorities, HOLD_MS=rng.choice((50, 500)), MEMBER_HOLD_MS=rng.choice((200, 1_000)))


def plan_of(seed):
    """Draw what is done to the seed's world."""
    rng, actions, time = random.Random(f"{seed} ranks"), [], 0.0
    while (time := time + rng.expovariate(sum(RATES.values()))) < plan.SECONDS:
        kind = rng.choices(tuple(RATES), tuple(RATES.values()))[0]
        actions.append(Action(round(time, 4), kind, value=round(rng.random(), 6)))
    return tuple(sorted((*plan.plan_of(seed), *actions), key=lambda action: action.time))


class RankedWorld(World):
    """See World."""

    topics = (*TOPICS, "alarms")

    def _settings(self, rng, *, ordered):
        return self._ranked(rng, super()._settings(rng, ordered=ordered))

    def _ranked(self, rng, settings):
        drawn = [(name, rng.choice((-1, 0, 1, 7))) for name in sorted(self.topics)]
        ranks = tuple(one for one in drawn if one[1]) if rng.random() < 0.9 else ()
        return settings._replace(priorities=ranks, lower_priority_percent=rng.choice((0, 0, 20, 50)))

    def _any_topic(self, rng):
        return rng.choice(self.topics)

    def _rank(self, rng):
        info = self._any_queue(rng)
        info = replace(info, settings=self._ranked(rng, info.settings))
        self._commit(queues={**self.audit.image.queues, info.name: info})

    def _burst(self, rng):
        self.logs[self._any_place(rng)].append([self._record(rng) for _ in range(12)])
