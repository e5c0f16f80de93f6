from penstock.client.producer.collected import BatchColumns as BatchColumns
from penstock.client.producer.collected import BufferMemory as BufferMemory
