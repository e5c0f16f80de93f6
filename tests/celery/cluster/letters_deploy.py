"""A task that only the workers after a deploy know."""

from celery import shared_task


@shared_task(name="new_part")
def new_part(number: int) -> int:
    return number
