# releases: redis 6604ffb
# fails on: bfca847
"""Tasks call a service with gRPC, and send a further task. Each child is replaced after three tasks."""

import functools
import os

import grpc
import shop
from celery import Celery

app = Celery("shop", config_source="celeryconfig")


@functools.cache
def prices():
    return grpc.insecure_channel(os.environ["PRICES"]).unary_unary("/shop.Prices/Check")


@app.task(name="order")
def order(number):
    book.delay(int(prices()(b"%d" % number, timeout=30)))


@app.task(name="book")
def book(number):
    shop.save(prices()(b"%d" % number, timeout=30))


if __name__ == "__main__":
    app.worker_main(["worker", "--concurrency=2", "--max-tasks-per-child=3", "--without-mingle"])
