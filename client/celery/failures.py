"""Makes the task of a dead letter fail as Celery fails one whose child was lost. Only a worker of Celery loads this.

Never replaces a final result that it can read, and never decodes a body that `accept_content` forbids. Never counts
a failure as the return of a chord's part, so that the part can still complete its chord after `penstock queue retry`.
"""

import base64
import json
import sys
import time
from collections.abc import Callable, Mapping
from datetime import timedelta
from functools import partial
from typing import Any, NamedTuple

from billiard.einfo import ExceptionInfo  # type: ignore[import-untyped]  # billiard has no types
from celery import signals, states
from celery.app.task import Context
from celery.backends.base import Backend, DisabledBackend
from celery.exceptions import ChordError, NotRegistered, SecurityError, TaskError
from kombu import Message
from kombu.exceptions import OperationalError, SerializationError
from kombu.serialization import prepare_accept_content

from penstock.client.celery.broker import broker_for
from penstock.client.celery.canvas import Waiter, waiters_of
from penstock.client.celery.dead_letters import Letter, LetterReader
from penstock.client.celery.log import LOG
from penstock.client.celery.messages import REJECTED
from penstock.client.celery.settings import SCHEME, settings_of

REJECTED_S = 1.0
"""How long Celery gets to report a rejected task itself: it rejects some first, and stores their failure later."""
MAX_DEATHS = 2
"""When so many workers have died with a letter, the next one does not decode its body, which has the callbacks."""
MAX_ID = 155
"""The longest id of a task that Celery's database holds."""


def connect() -> None:
    """Have each worker of this process report its dead letters. A second call changes nothing."""
    signals.worker_ready.connect(_on_ready)


def _on_ready(sender: Any, **_: Any) -> None:
    """Celery calls this once, with the worker's consumer, before the first task starts."""
    if sender.connection.transport.driver_type != SCHEME:
        return
    broker = broker_for(settings_of(sender.connection))

    def queues() -> list[str]:
        names = [queue.name for queue in getattr(sender.task_consumer, "queues", ())]
        return [name for name in names if broker.mailboxes.get(name) is None]

    reader = LetterReader(broker.cluster, queues, partial(report, sender))
    _before_stop(sender.controller.blueprint, reader.stop)
    reader.start()


def _before_stop(blueprint: Any, act: Callable[[], None]) -> None:
    """Call a function when the worker begins to stop. Celery's signal for that comes inside a signal's handler."""
    on_close = blueprint.on_close

    def close() -> None:
        act()
        on_close()

    blueprint.on_close = close


class DeadTask(NamedTuple):
    """The task in a dead letter."""

    request: Any
    """Celery's `Context`."""
    task: Any
    """The registered task, or None if this worker does not know it."""
    backend: Any
    stores_errors: bool
    has_body: bool
    """Whether the body was decoded. Otherwise the request has no arguments, callbacks, chain or chord."""


def report(consumer: Any, letter: Letter, deaths: int) -> None:
    """Make a letter's task fail, unless it has ended otherwise. Raises the errors of the backend and the broker."""
    app = consumer.app
    app.set_current()  # of this thread
    if _has_expired(letter, app.conf.result_expires):
        return
    if letter.reason == REJECTED:
        time.sleep(min(REJECTED_S, max(0.0, REJECTED_S - letter.age_s)))
    try:
        dead = _task_in(app, letter, decodes=deaths < MAX_DEATHS)
        if dead is not None and (error := _error_of(dead, letter)) is not None:
            _fail(dead, error)
            LOG.error("task %s[%s] has failed: %s", dead.request.task, dead.request.id, _text_of(letter, dead, error))
            _announce(consumer, dead, error)
    finally:
        if (django := sys.modules.get("django.db")) is not None:
            django.connections.close_all()  # those of this thread, which Django would never renew


def _has_expired(letter: Letter, expires: timedelta | float | None) -> bool:
    """Return whether the task may have had a result that the backend has forgotten."""
    expires_s = expires.total_seconds() if isinstance(expires, timedelta) else expires
    return bool(expires_s and letter.age_s > float(expires_s))


# -- reading the task


def _task_in(app: Any, letter: Letter, *, decodes: bool) -> DeadTask | None:
    """Return None if the record is no task."""
    try:
        payload = json.loads(letter.record.value or b"")
        headers, properties = dict(payload["headers"] or {}), payload["properties"]
        body = _body_of(app, payload) if decodes else {}
        fields = body | headers | {name: properties.get(name) for name in ("reply_to", "correlation_id")}
        request = Context(fields, delivery_info=dict(properties["delivery_info"]), called_directly=False)
        task = app.tasks.get(fields["task"])
    except AttributeError, KeyError, RecursionError, TypeError, ValueError:
        return None
    if not (isinstance(request.id, str) and 0 < len(request.id) <= MAX_ID and request.id.isprintable()):
        return None
    stores = _stores_errors(app, task, fields)
    return DeadTask(request, task, app.backend if task is None else task.backend, stores, bool(body))


def _stores_errors(app: Any, task: Any, options: Mapping[str, Any]) -> bool:
    if (ignores := options.get("ignore_result")) is None:
        ignores = getattr(task, "ignore_result", False)
    return not ignores or (task.store_errors_even_if_ignored if task else app.conf.task_store_errors_even_if_ignored)


def _body_of(app: Any, payload: Mapping[str, Any]) -> dict[str, Any]:
    """Return the request's fields that are in the body, or none if that is forbidden or cannot be decoded."""
    try:
        is_binary = payload["properties"].get("body_encoding") == "base64"
        body = Message(
            base64.b64decode(payload["body"]) if is_binary else payload["body"].encode(),
            content_type=payload.get("content-type"),
            content_encoding=payload.get("content-encoding"),
            headers=payload["headers"],
            accept=prepare_accept_content(app.conf.accept_content),
        ).decode()
        return _fields_of(body)
    except Exception, SystemExit:  # noqa: BLE001 - pickle runs any code
        return {}


def _fields_of(body: Any) -> dict[str, Any]:
    if isinstance(body, Mapping):  # version 1 of Celery's protocol
        return {"group": body.get("taskset"), **body}
    args, kwargs, embedded = body
    return {**(embedded or {}), "args": args, "kwargs": kwargs}


# -- deciding


def _error_of(dead: DeadTask, letter: Letter) -> Exception | None:
    """Return the exception with which the task must fail, or None if it has ended already."""
    error: Exception = TaskError(_text_of(letter, dead))
    if dead.stores_errors and _is_readable(dead.backend):
        return _unless_final(dead, error)
    if letter.reason != REJECTED:
        return error
    if dead.task is None:
        return NotRegistered(dead.request.task)  # type: ignore[no-any-return]  # Celery has no types
    return None if dead.has_body else error  # Celery itself reports a task that it has read and rejected


def _unless_final(dead: DeadTask, error: Exception) -> Exception | None:
    try:
        stored = dead.backend.get_task_meta(dead.request.id, cache=False)
    except SerializationError, SecurityError:  # there is a result, which this worker may not read
        return None
    if stored["status"] not in states.READY_STATES:
        return error
    # Celery calls no callbacks for an unknown task. This letter's own error is from a report that was cut short.
    result: Exception = stored["result"]
    is_unfinished = isinstance(result, NotRegistered) or (isinstance(result, TaskError) and result.args == error.args)
    return result if stored["status"] == states.FAILURE and is_unfinished else None


def _is_readable(backend: Any) -> bool:
    return backend.persistent and not isinstance(backend, DisabledBackend)


def _is_final(backend: Any, task_id: str) -> bool:
    try:
        return _is_readable(backend) and backend.get_task_meta(task_id, cache=False)["status"] in states.READY_STATES
    except SerializationError, SecurityError:  # there is a result, which this worker may not read
        return True


def _polls(backend: Any) -> bool:
    """Return whether the backend has no counter for chords. Then `chord_unlock` ends one when all parts are final."""
    return getattr(backend.apply_chord, "__func__", None) is Backend.apply_chord


def _ends_chord(dead: DeadTask, error: Exception | None) -> bool:
    """Return whether `chord_unlock` may find this failure: Celery has stored it, or only the body tells of a chord."""
    is_found = isinstance(error, NotRegistered) and dead.request.chord if dead.has_body else dead.request.group
    return bool(is_found) and _polls(dead.backend)


def _text_of(letter: Letter, dead: DeadTask, error: Exception | None = None) -> str:
    limit = ". That runs the task, but its chord may stay failed" if _ends_chord(dead, error) else ""
    return (
        f"the task became a dead letter in delivery {letter.deliveries}: {letter.reason}. It is at offset "
        f"{letter.record.offset} of topic {letter.record.topic}. When the cause is fixed, run the queue's dead letters "
        f"again with `penstock queue retry {letter.queue}`{limit}"
    )


# -- reporting


def _fail(dead: DeadTask, error: Exception) -> None:
    """Store the failure, pass it on to a chain or a chord, and call the error callbacks."""
    request, backend = dead.request, dead.backend
    if dead.stores_errors and not (request.chord and _polls(backend)):
        _store(backend, request, error)
    for step in (_fail_waiters, _call_errbacks):
        try:
            step(dead, error)
        except OperationalError:  # the broker is down
            raise
        except Exception as cause:  # noqa: BLE001 - signatures and callbacks can be anything
            _is_final(backend, request.id)  # raises if the backend is down
            LOG.error(
                "the failure of task %s may not have reached its callbacks, chain or chord: %r", request.id, cause
            )


def _store(backend: Any, request: Any, error: Exception) -> None:
    """Store a failure and nothing else. `mark_as_failure` would also count it in the request's chord."""
    try:
        backend.store_result(request.id, error, states.FAILURE, request=request)
    except OperationalError:  # the broker is down
        raise
    except Exception:  # noqa: BLE001 - the request may not be encodable; if the backend is down, this raises too
        plain = Context(id=request.id, reply_to=request.reply_to, correlation_id=request.correlation_id)
        backend.store_result(request.id, error, states.FAILURE, request=plain)


def _call_errbacks(dead: DeadTask, error: Exception) -> None:
    alone = Context(vars(dead.request), chord=None, chain=None)
    dead.backend.mark_as_failure(alone.id, error, request=alone, store_result=False)


def _fail_waiters(dead: DeadTask, error: Exception) -> None:
    request = dead.request
    chord_error = ChordError(f"Dependency {request.id} raised {error!r}")
    for waiter in waiters_of(request.chain, None if _ends_chord(dead, error) else request.chord):
        _fail_waiter(dead, waiter, chord_error if waiter.is_behind_chord else error)


def _fail_waiter(dead: DeadTask, waiter: Waiter, error: Exception) -> None:
    """Fail a task that has not been sent, unless it has failed already, as by another part of its chord."""
    app, options = dead.backend.app, waiter.options
    task = app.tasks.get(name := waiter.signature.get("task"))
    backend = dead.backend if task is None else task.backend
    if _is_final(backend, options["task_id"]):
        return
    facts = {"id": options["task_id"], "task": name, "group": options.get("group_id"), "delivery_info": {}}
    arguments = {key: waiter.signature.get(key) for key in ("args", "kwargs")}
    request = Context({**options, **facts, **arguments}, errbacks=waiter.errbacks)
    try:
        _call_errbacks(dead._replace(request=request), error)
    except OperationalError:  # the broker is down
        raise
    except Exception as cause:  # noqa: BLE001 - a callback runs any code
        LOG.error("an error callback of task %s has failed: %r", request.id, cause)
    if _stores_errors(app, task, options) and not (waiter.is_part and _polls(backend)):
        _store(backend, request, error)


def _announce(consumer: Any, dead: DeadTask, error: Exception) -> None:
    """Send the signal and the event of a failure. Celery has sent those of an unknown task."""
    if isinstance(error, NotRegistered):
        return
    request, info = dead.request, _info_of(error)
    if dead.task is not None:
        facts = {"args": request.args or (), "kwargs": request.kwargs or {}, "traceback": info.tb, "einfo": info}
        signals.task_failure.send(sender=dead.task, task_id=request.id, exception=error, **facts)
    events = consumer.event_dispatcher
    is_wanted = events and events.enabled and (not events.groups or "task" in events.groups)
    if is_wanted and getattr(dead.task, "send_events", True):
        with consumer.app.events.default_dispatcher(consumer.hostname) as own:  # the worker's is for its event loop
            own.send("task-failed", uuid=request.id, exception=repr(error), traceback=info.traceback)


def _info_of(error: Exception) -> Any:
    try:
        raise error  # noqa: TRY301 - for its traceback
    except Exception:  # noqa: BLE001 - it is the one above
        return ExceptionInfo()
