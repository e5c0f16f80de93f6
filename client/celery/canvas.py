"""Finds the tasks that wait for a task in its chain or chord, by reading the signatures in its request."""

from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple


class Waiter(NamedTuple):
    """A signature that cannot run before the task has succeeded."""

    signature: Mapping[str, Any]
    is_behind_chord: bool = False
    is_part: bool = False
    """Whether a chord waits for its result."""
    errbacks: tuple[Any, ...] | None = None
    """What to call if it fails without having run. None unless it is a chord's body, as in Celery."""

    @property
    def options(self) -> Mapping[str, Any]:
        """The signature's options, which have its `task_id`."""
        return self.signature.get("options") or {}


def waiters_of(chain: Any, chord: Any) -> Iterator[Waiter]:
    """Yield each single task behind a request's `chain` and `chord` once, except the parts of later chords."""
    todo = deque(_behind({"chain": chain, "chord": chord}, is_behind_chord=False))
    seen: set[object] = set()
    while todo:
        waiter = _completed(todo.popleft())
        is_single = not waiter.signature.get("subtask_type")
        task_id = waiter.options.get("task_id") if is_single else None
        if (key := task_id or id(waiter.signature)) in seen:
            continue
        seen.add(key)
        if task_id:
            yield waiter
        todo += _inside(waiter)
        todo += _behind(waiter.options, is_behind_chord=waiter.is_behind_chord)


def _completed(waiter: Waiter) -> Waiter:
    """Add what a signature's own options say to what it has from the signatures around it."""
    errbacks = waiter.errbacks
    if errbacks is not None:
        own = waiter.options.get("link_error") or ()
        errbacks += tuple(one for one in ([own] if isinstance(own, Mapping) else own) if one not in errbacks)
    return waiter._replace(is_part=waiter.is_part or bool(waiter.options.get("chord")), errbacks=errbacks)


def _behind(options: Mapping[str, Any], *, is_behind_chord: bool) -> list[Waiter]:
    steps = [Waiter(step, is_behind_chord) for step in options.get("chain") or ()]
    body = options.get("chord")
    return [*steps, Waiter(body, is_behind_chord=True, errbacks=())] if body else steps


def _inside(waiter: Waiter) -> list[Waiter]:
    """Return the members of a group, the steps of a chain or the body of a chord."""
    kind, arguments = waiter.signature.get("subtask_type"), waiter.signature.get("kwargs") or {}
    if kind == "chord":
        return [waiter._replace(signature=body)] if (body := arguments.get("body")) else []
    if kind == "group":
        return [waiter._replace(signature=member) for member in arguments["tasks"]]
    if kind == "chain" and arguments["tasks"]:
        *steps, last = arguments["tasks"]
        return [*(Waiter(step, waiter.is_behind_chord) for step in steps), waiter._replace(signature=last)]
    return []
