"""What the transport adds to a worker of Celery, which has no settings for it."""

import sys

from penstock.client.celery.settings import SCHEME


def adapt() -> None:
    """Adapt Celery's worker, if this process has loaded it. Each new transport calls this."""
    _allow_mingle_and_gossip()


def _allow_mingle_and_gossip() -> None:
    """Add this transport to the lists of those with which a worker talks to the others. Celery has no setting for that.

    By mingling, a new worker learns which tasks are revoked. A worker makes its transport before it reads the lists.
    """
    if (steps := sys.modules.get("celery.worker.consumer")) is not None:
        for name in ("Mingle", "Gossip"):
            getattr(getattr(steps, name, None), "compatible_transports", set[str]()).add(SCHEME)
