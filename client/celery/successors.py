"""Which of the tasks that a running task sends go on with its work: its retries, and the next steps of its canvas.

Those are sent late, but could be revoked from the start. Any other task that it sends is new.
"""

import sys
import traceback
from collections.abc import Iterator, Mapping
from typing import Any

from penstock.client.celery.revoked import ID, SINCE, stamps_of

_UNLOCK = "celery.chord_unlock"
"""The task that waits for a chord's header and then sends its body, if the result backend cannot count."""
_REPLACED = "replaced"
"""In SINCE of the steps that replace a task: that task's own SINCE, by its id. Its canvas goes on after them."""
_TASK_MODULE = "celery.app.task"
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


def since_of(headers: Mapping[str, Any], now_ms: int, parent: Any = None) -> dict[str, Any]:
    """Return the property SINCE for a task. `parent` is the request of the task that sends it, if a task does.

    | the task is                                  | its id and stamps count since                        |
    | a retry, or a single replacement             | its parent's did; a new stamp, since now             |
    | a step with an id in its parent's canvas     | its parent's did; a new stamp, since the parent's id |
    | a callback without an id                     | now for the id; the stamps as for a step             |
    | the last step of a canvas that replaces one  | the replaced task's did, whose id it has             |
    | any other                                    | now                                                  |
    """
    stamps = list(stamps_of(headers))
    new: dict[str, Any] = dict.fromkeys([ID, *stamps], now_ms)
    if parent is None:
        return new
    times = _mapping((getattr(parent, "properties", None) or {}).get(SINCE))
    carried = {name: times[name] for name in (ID, _REPLACED) if name in times}
    if _is_retry_or_replacement(headers, parent):
        return carried | {name: times.get(name, now_ms) for name in stamps}
    if _is_replacing():
        return new | {_REPLACED: {str(parent.id): times}}
    steps, task, task_id = _steps_of(parent), headers.get("task"), str(headers.get("id"))
    if replaced := _mapping(_mapping(times.get(_REPLACED)).get(task_id)):
        return dict.fromkeys(stamps, now_ms) | dict(replaced)
    inherited = {name: times.get(name, times.get(ID, now_ms)) for name in stamps}
    if (task, task_id) in steps or (task == _UNLOCK and (task, None) in steps):
        return carried | inherited
    return new | inherited if (task, None) in steps else new


def _mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, Mapping) else {}


def _is_replacing() -> bool:
    """Return whether the caller is within `Task.replace`. The steps of a canvas have no header that says so."""
    frames = traceback.walk_stack(None)
    return any(
        frame.f_code.co_name == "replace" and frame.f_globals.get("__name__") == _TASK_MODULE for frame, _ in frames
    )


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
