"""Decides whether a program was worse off on Penstock than on Kafka, on one bad day. Pure."""

from tests.suites.frameworks.catalogue import Framework, Program
from tests.suites.frameworks.observations import Observation
from tests.suites.results import Outcome, Result

FACTOR = 2
"""Penstock may have so many times Kafka's statistic, plus one of the following margins."""
PAUSE_MARGIN_S = 5.0
REPEATED_MARGIN = 30
LOGGED_MARGIN = 10
ABORTABLE, FENCED = "error TransactionAbortableException", "ProducerFencedException"
"""Where Kafka fences the producer, which Spring only logs, Penstock lets it roll back: `timeout-does-not-fence`."""


def result(test: str, program: Program, penstock: Observation, kafka: Observation) -> Result:
    """A day that went wrong on Kafka would excuse any pause, so it does not pass, but is skipped."""
    if faults := judge(program, penstock, kafka):
        return Result(test, Outcome.FAILED, "\n".join(faults))
    return Result(test, Outcome.SKIPPED if _broken_promises(program, kafka) else Outcome.PASSED)


def judge(program: Program, penstock: Observation, kafka: Observation) -> list[str]:
    """Return Penstock's faults."""
    return [*_broken_promises(program, penstock), *_new_errors(program, penstock, kafka), *_worse(penstock, kafka)]


def _broken_promises(program: Program, seen: Observation) -> list[str]:
    counts = {"missing": seen.missing, "wrong": seen.wrong, "repeated": seen.repeated * program.is_exactly_once}
    faults = [f"{count} of {seen.records} records are {what}" for what, count in counts.items() if count]
    if seen.stalled:
        faults.append("it did not work again by itself")
    if not seen.records:
        faults.append("it got no records")
    return faults


def _new_errors(program: Program, penstock: Observation, kafka: Observation) -> list[str]:
    deliberate = [ABORTABLE] if program.framework is Framework.SPRING and FENCED in kafka.logged else []
    expected = {*kafka.errors, *deliberate}
    return [f"{error}, which Kafka does not give it" for error in penstock.errors if error not in expected]


def _worse(penstock: Observation, kafka: Observation) -> list[str]:
    faults = []
    if penstock.pause_s > FACTOR * kafka.pause_s + PAUSE_MARGIN_S:
        faults.append(f"it paused for {penstock.pause_s:.1f} s, and on Kafka for {kafka.pause_s:.1f} s")
    if penstock.repeated > FACTOR * kafka.repeated + REPEATED_MARGIN:
        faults.append(f"it repeated {penstock.repeated} records, and on Kafka {kafka.repeated}")
    for name, count in sorted(penstock.logged.items()):
        if count > FACTOR * (on_kafka := kafka.logged.get(name, 0)) + LOGGED_MARGIN:
            faults.append(f"it logged {name} {count} times, and on Kafka {on_kafka} times")
    return faults
