# releases: redis 6604ffb
"""A worker of Celery with two children, whose tasks try again a second after the database has failed."""

import shop
from celery import Celery

app = Celery("shop", config_source="celeryconfig")


@app.task(name="order", autoretry_for=[ConnectionError], default_retry_delay=1, max_retries=None)
def order(number):
    shop.save(b"%d" % number)


if __name__ == "__main__":
    app.worker_main(["worker", "--concurrency=2"])
