"""A Kafka cluster of three brokers, librdkafka's own, that tells what is in the topic `usage` for each line it reads."""

import json
import sys

from confluent_kafka import Consumer, Producer, TopicPartition

cluster = Producer({"bootstrap.servers": "none", "test.mock.num.brokers": 3, "log_level": 0})
brokers = ",".join(f"{broker.host}:{broker.port}" for broker in cluster.list_topics().brokers.values())
partitions = cluster.list_topics("usage").topics["usage"].partitions
print(brokers, flush=True)
for _ in sys.stdin:
    reader = Consumer({"bootstrap.servers": brokers, "group.id": "test", "log_level": 0})
    for number in partitions:
        first, end = reader.get_watermark_offsets(TopicPartition("usage", number), timeout=10)
        reader.assign([TopicPartition("usage", number, first)])
        for _ in range(first, end):
            message = reader.poll(10)
            headers = {name: value.decode() for name, value in message.headers()}
            record = json.loads(message.value())
            print(json.dumps({"partition": number, "headers": headers, "value": record}))
    reader.close()
    print("end", flush=True)
