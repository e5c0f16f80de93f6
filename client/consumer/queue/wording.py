"""What a queue's worker logs about its jobs. Each kind of program has its own words, and its own remedies. Pure."""

from typing import NamedTuple

_IN_TIME = "call done(), again() or give_up() for each job, and raise auto_extend_ms if the work takes longer"


class Wording(NamedTuple):
    """Formats of log lines. They may name `jobs` and `queue`, and some `why`."""

    over: str = f"%(jobs)s was not settled within its lease, and may come again: {_IN_TIME}"
    last_over: str = f"%(jobs)s was not settled within its last lease, and may be given up: {_IN_TIME}"
    lost: str = "the lease of %(jobs)s has ended: another worker may get it"
    last_lost: str = "the last lease of %(jobs)s has ended, so it may be given up"
    given_up: str = "%(jobs)s is given up by the program: %(why)s"
    used_up: str = "%(jobs)s is given up after its last attempt: %(why)s"
    unsettled: str = "some jobs of queue %(queue)r may come again after their lease: %(why)s"
    """The worker closes, and its settlements were not answered."""
