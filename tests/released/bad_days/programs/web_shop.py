# releases: 6604ffb
"""A web application under gunicorn. It is loaded before the forks, and its workers share one global producer."""

import os

from gunicorn.app.base import BaseApplication
from shop import BOOTSTRAP, TOPIC

from penstock.client.blocking import Producer

producer = Producer(BOOTSTRAP)
producer.open()
producer.send_and_wait(TOPIC, b"the shop has started")


def app(environ, start_response):
    producer.send_and_wait(f"{TOPIC}.out", environ["wsgi.input"].read())
    start_response("201 Created", [])
    return [b""]


class Server(BaseApplication):
    def load_config(self):
        self.cfg.set("bind", f"127.0.0.1:{os.environ['PORT']}")
        self.cfg.set("workers", 2)

    def load(self):
        return app


Server().run()
