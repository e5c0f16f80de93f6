"""For programs of tests: raise what a timer's signal handler raises, at each place of a call in turn."""

import faulthandler
import os
import signal
import sys
import threading
import traceback
import warnings
from collections.abc import Callable
from types import FrameType

NOT_REACHED = 3
"""The exit code of a child whose call has fewer places."""
HANGS_S = 60


class Timeout(BaseException):
    """Like Airflow's."""


def time_out(*_: object) -> None:
    raise Timeout


def time_out_inside(module: str) -> None:
    """Send one SIGALRM, whose handler raises, at the first import after that of a module has begun.

    Another thread takes it, as it would if the main thread blocked the signal.
    """
    unsent = [threading.Thread(target=_take_alarm)]

    def at_import(event: str, _arguments: object) -> None:
        if event == "import" and unsent and module in sys.modules:
            (thread := unsent.pop()).start()
            thread.join()

    signal.signal(signal.SIGALRM, time_out)
    sys.addaudithook(at_import)


def _take_alarm() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM])
    signal.raise_signal(signal.SIGALRM)


def may_handle(frame: FrameType, event: str, argument: object) -> bool:
    """Return whether Python could run a handler at this event of a profile: as a function begins, or C code returns.

    It runs none after an `__enter__`.
    """
    if event == "c_return" and getattr(argument, "__name__", "") == "__enter__":
        return False
    return event in ("call", "c_return")


def interrupt(work: Callable[[], object], place: int, counts: Callable[[FrameType], bool]) -> bool:
    """Raise Timeout where Python could run a handler. False: no such place.

    Only the first visit of each place is counted, and only in frames that `counts` accepts.
    """
    seen: set[object] = set()

    def watch(frame: FrameType, event: str, argument: object) -> None:
        if may_handle(frame, event, argument) and counts(frame):
            caller = frame.f_back or frame
            seen.add((frame.f_code, frame.f_lasti, caller.f_code, caller.f_lasti))
            if len(seen) > place:
                raise Timeout

    try:
        sys.setprofile(watch)
        work()
    except BaseException:
        if len(seen) <= place:
            raise
    finally:
        sys.setprofile(None)
    return len(seen) > place


def in_penstock(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__", "").startswith("penstock.")


def under_penstock(frame: FrameType) -> bool:
    return any(in_penstock(one) for one, _ in traceback.walk_stack(frame))


def at_each_place(play: Callable[[int], bool], every: int = 1) -> None:
    """Call `play` with 0, `every` and so on, each in a new child, until it returns False. Print each that passes."""
    warnings.simplefilter("ignore")  # of coroutines that have never begun
    for place in range(0, sys.maxsize, every):
        if (pid := os.fork()) == 0:
            os._exit(_in_child(play, place))
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if code == NOT_REACHED:
            return
        if code:
            sys.exit(f"after an interrupt at place {place}, the process has ended with {code}")
        print(place, flush=True)


def _in_child(play: Callable[[int], bool], place: int) -> int:
    faulthandler.dump_traceback_later(HANGS_S, exit=True)
    try:
        return 0 if play(place) else NOT_REACHED
    except BaseException:  # noqa: BLE001 - a child must not return to the loop
        traceback.print_exc()
        return 1
