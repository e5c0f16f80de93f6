"""The parts of the transport for Celery that need no node."""
