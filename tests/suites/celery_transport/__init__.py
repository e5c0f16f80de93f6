"""The integration tests of Celery and kombu, through penstock.client.celery.

They come from the source packages of the installed versions, and run against the installed packages.
"""
