"""A call of a task as the value of a job, in JSON."""

import json
import uuid
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from django.tasks import Task, TaskResult, TaskResultStatus
from django.utils import timezone
from django.utils.module_loading import import_string


def new_call(task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
    """Return a call that is enqueued now. Raises TypeError for arguments that JSON cannot hold."""
    return _ready(task, uuid.uuid4().hex, timezone.now(), args, kwargs)


def encode(call: TaskResult) -> bytes:
    """Return the value of a call's job."""
    fields = {"id": call.id, "task": call.task.module_path, "enqueued_at": call.enqueued_at.isoformat()}
    return json.dumps(fields | {"args": call.args, "kwargs": call.kwargs}).encode()


def decode(value: bytes, backend: str, queue: str) -> TaskResult:
    """Return the call in a job's value. Raises ImportError if this program lacks the task, and else ValueError."""
    match json.loads(value):
        case {"id": str(name), "task": str(path), "enqueued_at": str(at), "args": list(args), "kwargs": dict(kwargs)}:
            task = import_string(path)
            if isinstance(task, Task):  # whoever can write to the topic must not get any other function called
                task = task.using(backend=backend, queue_name=queue)
                return _ready(task, name, datetime.fromisoformat(at), args, kwargs)
            raise ValueError(f"{path} is not a task")
    raise ValueError("the job is not a call of a task")


def _ready(task: Task, name: str, at: datetime, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult:
    return TaskResult(
        task=task,
        id=name,
        status=TaskResultStatus.READY,
        enqueued_at=at,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=args,
        kwargs=kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )
