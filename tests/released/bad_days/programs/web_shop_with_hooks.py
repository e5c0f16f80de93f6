# releases: 6604ffb
"""A web application under gunicorn. Each worker opens its producer after the fork, and closes it at its end."""

import os

from gunicorn.app.base import BaseApplication
from shop import BOOTSTRAP, TOPIC

from penstock.client.blocking import Producer

clients = {}


def connect(worker):
    clients["producer"] = Producer(BOOTSTRAP)
    clients["producer"].open()


def disconnect(server, worker):
    if clients:
        clients["producer"].close()


def app(environ, start_response):
    clients["producer"].send_and_wait(f"{TOPIC}.out", environ["wsgi.input"].read())
    start_response("201 Created", [])
    return [b""]


class Server(BaseApplication):
    def load_config(self):
        self.cfg.set("bind", f"127.0.0.1:{os.environ['PORT']}")
        self.cfg.set("workers", 2)
        self.cfg.set("post_worker_init", connect)
        self.cfg.set("worker_exit", disconnect)

    def load(self):
        return app


Server().run()
