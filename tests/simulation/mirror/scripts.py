"""Worlds whose plans are written down, so that each meets one rule whatever else changes. They have the first seeds."""

from typing import NamedTuple

from tests.simulation.cluster.plan import Action, Options
from tests.simulation.mirror.plan import Traits

BEGIN_S = 2.0
"""The first copy is complete then."""
BUSY = Traits(batches_per_s=15.0)
WATCHED = Traits(is_watched=True)
PROGRAMS = Traits(partitions=(1, 1), has_programs=True, is_watched=True)


class Script(NamedTuple):
    name: str
    steps: str
    """With semicolons: the seconds after BEGIN_S, the kind, the node or who, the value."""
    traits: Traits | None = Traits()
    """None: the source is a Penstock cluster, see `sites`."""
    nodes: int = 1

    @property
    def options(self):
        return Options(nodes=self.nodes, voters=self.nodes)

    @property
    def plan(self):
        steps = (step.split() for step in self.steps.split(";"))
        return tuple(
            Action(BEGIN_S + float(time), kind, *((int(whom), "") if whom.isdigit() else (0, whom)), float(value))
            for time, kind, whom, value in steps
        )


SCRIPTS = (
    Script("transactions", "0 heal 1 0", Traits(backlog=40, batches_per_s=15.0, has_transactions=True)),
    Script("retention passes", "0 kill 0 0.4; 0.1 burst 0 0.3; 0.2 delete_records 0 0.4"),
    Script("a gap is accepted", "0 kill 0 0.4; 0.1 burst 0 0.3; 0.2 delete_records 0 0.4", Traits(accepts_gaps=True)),
    Script("an unclean election", "0 quiet 0 0; 0.3 kill 0 0.3; 0.4 unclean 0 0.3; 0.4 burst 0 0.2"),
    Script("a topic is made again", "0 recreate 0 0.001; 0.01 burst 0 1; 0.01 burst 0 0.9; 1.5 heal 1 0"),
    Script("a group reads another history", "0 quiet 0 0; 0 burst 0 0.1; 0.04 unclean 0 0.3; 1.5 heal 1 0"),
    Script(
        "a promotion after an unclean election",
        "0 quiet 0 0; 0.3 kill 0 0.8; 0.4 unclean 0 0.3; 0.5 throttle 0 0.6; 0.5 promote 0 0.1; 1.5 heal 1 0",
    ),
    Script("an election", "0 elect 0 0; 0.1 burst 0 0.1"),
    Script(
        "a replaced mirror wakes",
        "0 quiet 0 0; 0.1 stall 0 1; 0.2 freeze 0 0.3; 0.3 run 1 0; 0.8 freeze 1 0.3; 0.9 burst 0 0.1; 1.2 heal 1 0",
    ),
    Script("a replaced mirror hears late", "0 stall 0 0.8; 1.7 run 1 0; 2.3 heal 1 0", BUSY),
    Script("a deposed leader", "0.5 depose copy 0.1; 0.5 burst 0 0.1; 0.6 hang_up 0 0; 1 heal 1 0", nodes=3),
    Script("an offset beyond the end", "0 reset_group 0 1; 0.5 heal 1 0", Traits(backlog=40)),
    Script("a group runs on both sides", "0 arrive 0 0; 2 heal 1 0", BUSY),
    Script(
        "a group moves",
        "0 quiet 0 0; 0 idle 0 0; 0 idle 1 0; 0.8 reset_group 0 0.25; 0.8 freeze_at_write 30 0.5; "
        "1.5 reset_group 0 0.5; 1.5 move 0 0; 2.5 heal 1 0",
    ),
    Script("new schemas", "0 burst 0 1", Traits(schemas_s=0.2)),
    Script(
        "a tombstone is missed",
        "0 set_key 1 1; 0.3 kill 0 0.8; 0.4 set_key 1 0; 0.4 burst 1 0.1; 2 heal 1 0",
        Traits(partitions=(1, 1), cleanings_per_s=10.0, tombstone_s=1.0),
    ),
    Script(
        "a mirror is late for no tombstone",
        "0 quiet 1 0; 0.3 kill 0 0.8; 0.4 set_key 1 1; 0.4 set_key 1 1; 0.4 set_key 1 1; 2 heal 1 0",
        Traits(partitions=(1, 1), cleanings_per_s=10.0, tombstone_s=1.0),
    ),
    Script(
        "a killed mirror takes its topic late",
        "0 restart_at 1 0; 0.035 fall_behind coordinator 0.3; 0.3 restart_at 0 0; 1.5 heal 1 0",
        nodes=3,
    ),
    Script(
        "a new mirror reads its state late",
        "0 kill 0 0; 0 freeze_at_write 24 0.4001; 0.5 throttle 0 0.9; 2 heal 1 0",
        BUSY,
    ),
    Script(
        "a group is reset twice",
        "0 quiet 0 0; 0 idle 0 0; 0 reset_group 0 0.25; 0.7 reset_group 0 1; 1.4 reset_group 0 0.25",
    ),
    Script(
        "an unclean election at the end of a promotion",
        "0 quiet 0 0; 0.1 promote 0 0.1; 0.1 strike_job 43 0.5; 1.2 unclean 0 0.3; 2 heal 1 0",
    ),
    Script(
        "a late report hides a missed tombstone",
        "0 set_key 1 1; 0.3 freeze_at_write 24 0.6; 0.75 broker_silent 0 0.62; 0.75 broker_silent 1 0.62; "
        "0.75 broker_silent 2 0.62; 0.8 set_key 1 0; 0.8 burst 1 0.1; 2.55 kill 0 0",
        Traits(partitions=(1, 1), cleanings_per_s=10.0, tombstone_s=1.0),
    ),
    Script("outputs wait behind a transaction", "0 open_transaction 1 1; 1 move 0 0; 1.8 lose_site 0 0.1", PROGRAMS),
    Script("outputs go to a new topic", "0 hold_topics 0 0.6; 0 new_topic 0 0; 1.5 heal 1 0", PROGRAMS),
    Script("a group is deleted", "0 idle 0 0; 0 delete_offsets 0 1; 1 heal 1 0", WATCHED),
    Script(
        "a transaction hangs",
        "0 open_transaction 0 1; 0 burst 0 0.1; 0.5 inspect 0 0; 0.5 inspect 1 0; 0.5 inspect 2 0; 0.5 inspect 3 0; "
        "0.5 inspect 4 0; 1 heal 1 0",
        WATCHED,
    ),
    Script(
        "a new topic is not copied yet",
        "0 hold_topics 0 0.6; 0 new_topic 0 0; 0.1 inspect 0 0; 1.7 open_transaction 0 1; 2.3 inspect 4 0; "
        "2.5 heal 1 0",
        WATCHED,
    ),
    Script(
        "a dry run meets a gap",
        "0 quiet 0 0; 0 kill 0 0.8; 0.1 burst 0 0.3; 0.2 delete_records 0 0.4; 0.3 inspect 3 0; 1 heal 1 0",
    ),
    Script(
        "inputs are promoted before their outputs",
        "0 quiet 0 0; 0 open_transaction 1 1; 0.6 promote 0 0.5; 1.5 heal 1 0",
        PROGRAMS,
    ),
    Script(
        "a program wakes during a promotion",
        "-1.9 hang 0 1; 0 quiet 0 0; 0 quiet 1 0; 0 hang 0 0.45; 0.7 promote 0 0.9; 0.7 strike_job 37 0.5; "
        "1.3 resume 1 0; 1.3 throttle 0 1; 2.5 heal 1 0",
        PROGRAMS,
    ),
    Script("a site is lost", "-0.5 freeze_program 0 1; 0.2 cut_off 0 1; 0.5 lose_site 0 0", None),
    Script("a planned switch", "-1 way_back 0 0", None),
)
SEEDS = {script.name: seed for seed, script in enumerate(SCRIPTS)}
