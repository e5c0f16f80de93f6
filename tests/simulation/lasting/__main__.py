"""`python -m tests.simulation.lasting 0:60`: which demands are not met, by kind of fault.

Unlike the runner's, these worlds go on after a demand that is not met, so each shows all that it can.
"""

import argparse
import gc
import time
from collections import Counter

from tests.simulation.lasting.demands import DEMANDS
from tests.simulation.lasting.plan import NONE, LastingFault, plan_of, shape_of
from tests.simulation.lasting.world import LastingWorld
from tests.simulation.runner.__main__ import seed_range
from tests.simulation.runner.replay import short
from tests.simulation.runner.worker import quiet_process
from tests.simulation.runner.worlds import violation_of


def survey(seed):
    """Run a world. Give its kind of fault, its faults in words, and its failures."""
    plan = plan_of(seed)
    world = LastingWorld(seed, plan, shape_of(seed))
    hidden, world.demands.skipped = world.demands.skipped, tuple(DEMANDS)
    failure = world.run().failure
    failures = [text for name, text in world.demands.unmet.items() if not name.startswith(hidden)]
    kinds = {fault.kind for fault in plan if isinstance(fault, LastingFault)} or {NONE}
    return kinds.pop() if len(kinds) == 1 else "several", world.lasting.told, [*failures, *filter(None, [failure])]


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.lasting", description=__doc__)
    parser.add_argument("seeds", type=seed_range, help="A:B")
    seeds = parser.parse_args().seeds
    quiet_process()
    worlds, failed, unmet = Counter(), Counter(), {}
    for seed in seeds:
        began = time.process_time()
        kind, told, failures = survey(seed)
        gc.collect()
        print(f"seed {seed}, {time.process_time() - began:.1f} s of CPU: {', '.join(told) or NONE}", flush=True)
        for failure in failures:
            print(f"    {short(failure)}", flush=True)
        worlds[kind] += 1
        failed[kind] += bool(failures)
        unmet.setdefault(kind, Counter()).update(map(violation_of, failures))
    for kind in sorted(worlds):
        names = ", ".join(f"{name} {count}" for name, count in sorted(unmet[kind].items()))
        print(f"{kind:22}{failed[kind]:4} of {worlds[kind]:<4}{names}")
    return int(failed.total() > 0)


if __name__ == "__main__":
    raise SystemExit(main())
