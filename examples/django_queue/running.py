"""Runs one call of a task, and sends Django's signals about it."""

import traceback

from django.tasks import TaskContext, TaskResult, TaskResultStatus, signals
from django.tasks.base import TaskError
from django.utils import timezone


def run(call: TaskResult, worker: str, deliveries: int) -> None:
    """Run the task. If it raises an exception, that is added to `call.errors`."""
    sender, now = type(call.task.get_backend()), timezone.now()
    workers = ["unknown"] * (deliveries - 1) + [worker]  # Django counts the attempts by these
    _change(call, status=TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now, worker_ids=workers)
    signals.task_started.send(sender, task_result=call)
    context = [TaskContext(task_result=call)] if call.task.takes_context else []
    try:
        value = call.task.call(*context, *call.args, **call.kwargs)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - whatever a task raises is its result
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        call.errors.append(TaskError(exception_class_path=path, traceback=traceback.format_exc()))
        _change(call, status=TaskResultStatus.FAILED, finished_at=timezone.now())
        signals.task_finished.send(sender, task_result=call)  # in this block, so that Django logs the exception
    else:
        _change(call, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now(), _return_value=value)
        signals.task_finished.send(sender, task_result=call)


def _change(call: TaskResult, **fields: object) -> None:
    for name, value in fields.items():
        object.__setattr__(call, name, value)  # a TaskResult is frozen, and Django's own backends do the same
