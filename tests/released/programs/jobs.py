"""What the programs about queues share."""

from cases import BOOTSTRAP, eventually, new_topic, take

from penstock.client import Admin, Consumer


async def new_queue(name, *values, has_dead_letters=False, **settings):
    """Create a queue with a topic of the same name, and these jobs."""
    await new_topic(name, *values)
    if has_dead_letters:
        await new_topic(f"{name}-dead")
        settings["dead_letter_topic"] = f"{name}-dead"
    async with Admin(BOOTSTRAP) as admin:
        await admin.create_queue(name, [name], **settings)


def worker(name, **options):
    return Consumer(BOOTSTRAP, queue=name, topics=[name], **options)


async def summary(name):
    async with Admin(BOOTSTRAP) as admin:
        return (await admin.describe_queue(name)).summary


async def fail(job):
    raise OSError("the database is down")


async def give_up(name):
    """Make a dead letter of the queue's one job."""

    async def dead():
        return (await summary(name)).counts.dead

    async with worker(name) as consumer:
        consumer.give_up(await take(consumer, 1))
        await consumer.commit()
    await eventually(dead, 1)


async def is_not_lost(name):
    """The queue's one job is open, or a retry opens it."""

    async def is_open():
        if (await summary(name)).counts.given_up:
            await admin.retry_jobs(name)
        counts = (await summary(name)).counts
        return counts.open - counts.dying

    async with Admin(BOOTSTRAP) as admin:
        await eventually(is_open, 1)
