"""A backend for Django's tasks on Penstock's queues. Copy this folder beside manage.py, and add to the settings:

    INSTALLED_APPS += ["django_queue"]
    TASKS = {
        "default": {
            "BACKEND": "django_queue.backend.PenstockBackend",
            "OPTIONS": {"BOOTSTRAP": "127.0.0.1:9092"},
        }
    }

`python manage.py penstock_worker` then runs the tasks. It needs Django 6 or newer.

Further options are PREFIX, with which the names of the topics and queues begin ("tasks."), and LEASE_MS, for which the
tasks of a dead worker wait (30,000).
"""
