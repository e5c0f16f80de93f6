"""The settings of every application in Celery's tests, also in other processes. None falls back to a default server."""

import os

broker_url = os.environ["TEST_BROKER"]
broker_transport = "penstock.client.celery:Transport"
result_backend = os.environ["TEST_BACKEND"]
