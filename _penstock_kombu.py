"""Tells kombu, and so Celery, which class is the transport for penstock:// URLs. See docs/celery.md.

kombu has no entry point for transports, so this module is one for serializers. Every program that uses kombu imports
it, whatever its broker, and fails if that fails. So it imports `penstock`, which a folder of that name can hide, only
in Airflow. That sends from new processes, and gives each send a second, which the import could use up.
"""

import sys
from contextlib import suppress

from kombu.transport import TRANSPORT_ALIASES

TRANSPORT_ALIASES.setdefault("penstock", "penstock.client.celery:Transport")

NO_SERIALIZER = (None, None, "application/x-yaml")
"""No encoder, no decoder, and the content type that kombu has for `yaml`: registering that name changes nothing."""

if "airflow" in sys.modules:
    with suppress(Exception):  # the first send to Penstock raises it
        # Not the transport itself: kombu, which that needs, is only half loaded.
        from penstock.client.blocking import Admin, Consumer, Producer  # noqa: F401 - only to load them
