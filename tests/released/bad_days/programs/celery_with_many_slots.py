# releases: redis 6604ffb
# fails on: bfca847
"""A worker of Celery with 20 threads and late acks."""

import shop
from celery import Celery

app = Celery("shop", config_source="celeryconfig")


@app.task(name="order")
def order(number):
    shop.save(b"%d" % number)


if __name__ == "__main__":
    app.worker_main(["worker", "--pool=threads", "--concurrency=20", "--without-mingle"])
