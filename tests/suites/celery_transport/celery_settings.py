"""The settings of every application in Celery's tests, also in other processes. None falls back to a default server."""

import os

broker_url = os.environ["TEST_BROKER"]
result_backend = os.environ["TEST_BACKEND"]
