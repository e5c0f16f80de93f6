# releases: 6604ffb
"""A job reads orders, and writes a parcel for each in one transaction with its offsets. It ends without a lag."""

from shop import BOOTSTRAP, GROUP, TOPIC, save

from penstock.client import TransactionAbortedError
from penstock.client.blocking import Consumer, Producer

with (
    Producer(BOOTSTRAP, transactional_id=GROUP) as producer,
    Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC], isolation="read_committed", auto_commit=False) as consumer,
):
    while not consumer.assignment() or any(consumer.lag().values()):
        try:
            with producer.transaction(consumer) as transaction:
                for record in consumer.poll(max_records=15):
                    transaction.send(f"{TOPIC}.out", record.value, key=record.key).result()
                    save(record.value)
        except TransactionAbortedError as error:
            print("trying again:", error)
