"""The DAG of the suite `airflow`. Each try of a task adds a line to the ledger. It runs in Airflow's environment."""

import os
from pathlib import Path

from airflow.sdk import dag, get_current_context, task

FOLDER = Path(os.environ["AIRFLOW_HOME"])


def note(name):
    with (FOLDER / "ledger").open("a") as ledger:
        ledger.write(f"{get_current_context()['run_id']} {name}\n")


@dag(schedule=None, is_paused_upon_creation=False)
def orders():
    @task
    def part(number):
        note(f"part-{number}")
        return number

    @task(retries=1, retry_delay=0)
    def flaky():
        note(f"flaky-{(tries := get_current_context()['ti'].try_number)}")
        if tries == 1:
            raise RuntimeError("the first try fails")

    @task
    def total(numbers):
        note(f"total-{sum(numbers)}")

    flaky() >> total([part(number) for number in range(3)])


orders()
