"""The transport for Celery on real nodes."""
