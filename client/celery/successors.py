"""Which of the tasks that a running task sends go on with its work: its retries, and the next steps of its canvas.

Those are sent late, but could be revoked from the start. Any other task that it sends is new.
"""

import sys
from collections.abc import Iterator, Mapping
from typing import Any

from penstock.client.celery.revoked import ID, SINCE, stamps_of

_UNLOCK = "celery.chord_unlock"
"""The task that waits for a chord's header and then sends its body, if the result backend cannot count."""
_NEXT, _STEPS = "penstock_next", "penstock_steps"
"""Attributes of a running task's request."""


def note_next_step(task: Any, **_: Any) -> None:
    """Keep the next step of a task that starts. Some versions of Celery remove it from the chain before sending it."""
    if chain := task.request.chain:
        setattr(task.request, _NEXT, chain[-1])


def running_request() -> Any:
    """Return the request of the task that this thread runs for a worker, or None."""
    state = sys.modules.get("celery._state")
    task = state and state.get_current_worker_task()
    return None if task is None else task.request


def since_of(headers: Mapping[str, Any], now_ms: int, parent: Any = None) -> dict[str, int]:
    """Return the property SINCE for a task. `parent` is the request of the task that sends it, if a task does."""
    stamps = list(stamps_of(headers))
    if parent is None:
        return dict.fromkeys([ID, *stamps], now_ms)
    times = (getattr(parent, "properties", None) or {}).get(SINCE)
    times = times if isinstance(times, Mapping) else {}
    kept, canvas_ms = {ID: times[ID]} if ID in times else {}, times.get(ID, now_ms)
    if _is_retry_or_replacement(headers, parent):
        return kept | {name: times.get(name, now_ms) for name in stamps}
    steps, task = _steps_of(parent), headers.get("task")
    inherited = {name: times.get(name, canvas_ms) for name in stamps}
    if (task, str(headers.get("id"))) in steps or (task == _UNLOCK and (task, None) in steps):
        return kept | inherited
    return {ID: now_ms} | (inherited if (task, None) in steps else dict.fromkeys(stamps, now_ms))


def _is_retry_or_replacement(headers: Mapping[str, Any], parent: Any) -> bool:
    return headers.get("id") == parent.id and any(
        (headers.get(count) or 0) > (getattr(parent, count, None) or 0)
        for count in ("retries", "replaced_task_nesting")
    )


def _steps_of(request: Any) -> set[tuple[Any, str | None]]:
    """Return the name and the id of each task that may follow. They are kept, since a large group asks for each."""
    steps: set[tuple[Any, str | None]] | None = getattr(request, _STEPS, None)
    if steps is None:
        following = [getattr(request, _NEXT, None), request.chord, request.callbacks, request.errbacks]
        if request.task == _UNLOCK:
            following.append(request.args[1:2])
        setattr(request, _STEPS, steps := set(_steps_in(following)))
    return steps


def _steps_in(canvas: object) -> Iterator[tuple[Any, str | None]]:
    """A callback may have no id before it is sent."""
    if isinstance(canvas, list | tuple):
        for part in canvas:
            yield from _steps_in(part)
    elif isinstance(canvas, Mapping) and (kind := canvas.get("subtask_type")) in ("chain", "group", "chord"):
        yield from _steps_in([(canvas.get("kwargs") or {}).get(part) for part in ("tasks", "header", "body")])
        if kind == "chord":
            yield _UNLOCK, None
    elif isinstance(canvas, Mapping):
        task_id = (canvas.get("options") or {}).get("task_id")
        yield canvas.get("task"), None if task_id is None else str(task_id)
