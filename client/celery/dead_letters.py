"""The dead letters of a worker's queues, as Celery's result backend must see them."""


def adapt() -> None:
    """Adapt Celery's worker, if this process has loaded it. Each new transport calls this."""
