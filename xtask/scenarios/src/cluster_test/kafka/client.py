"""Kafka clients of the scenario `kafka-clients`. `history.rs` describes the lines that they print.

Usage: client.py produce | consume | watch  NAME  TOPIC  [KEY=VALUE ...]
"""

import os
import sys
import threading
import time
from typing import Any

import confluent_kafka as kafka  # type: ignore[import-not-found, unused-ignore]

GROUPS = ("kcat", "python")

# Time of the first record, as in `history.rs`. Each further one is a millisecond later.
FIRST_TIME_MS = 1_600_000_000_000


def say(*words: object) -> None:
    """Prints a line with one write, because all clients share the pipe."""
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def produce(topic: str, settings: dict[str, Any]) -> None:
    """Sends the lines `KEY:VALUE` of the standard input."""
    producer = kafka.Producer(settings)

    def delivered(error: Any, message: Any) -> None:
        if error:
            say("a record has failed:", error)
        else:
            offset = message.offset()
            say("acknowledged", message.partition(), -1 if offset is None else offset)

    for line in sys.stdin:
        key, value = line.rstrip().split(":", 1)
        time_ms = FIRST_TIME_MS + int(value.split()[0].split("-")[1])
        producer.produce(
            topic, value, key, on_delivery=delivered, timestamp=time_ms, headers={"from": "python"}
        )
        producer.poll(0)
    producer.flush()


def consume(name: str, topic: str, settings: dict[str, Any]) -> None:
    """Prints the records of its share of the partitions."""
    consumer = kafka.Consumer({**settings, "group.id": "python", "group.protocol": "consumer"})

    def assigned(_: Any, partitions: list[Any]) -> None:
        say("assigned", name, *(each.partition for each in partitions))

    def revoked(_: Any, partitions: list[Any]) -> None:
        say("revoked", name, *(each.partition for each in partitions))

    consumer.subscribe([topic], on_assign=assigned, on_revoke=revoked, on_lost=revoked)
    while True:
        message = consumer.poll(1.0)
        if message is None:
            continue
        if message.error():
            say(name, "reports", message.error())
        else:
            value = message.value() or b""
            say("consumed", name, message.partition(), message.offset(), value.decode())


def watch(group: str, topic: str, settings: dict[str, Any]) -> None:
    """Prints the committed offsets of a group, without joining it."""
    consumer = kafka.Consumer({**settings, "group.id": group})
    while True:
        try:
            numbers = consumer.list_topics(topic, timeout=2).topics[topic].partitions
            partitions = [kafka.TopicPartition(topic, number) for number in numbers]
            for each in consumer.committed(partitions, timeout=2):
                if each.offset >= 0:
                    say("committed", group, each.partition, each.offset)
        except kafka.KafkaException as error:
            say("no offsets of", group, error)
        time.sleep(0.5)


def main() -> None:
    role, name, topic, *pairs = sys.argv[1:]
    settings = dict(pair.split("=", 1) for pair in pairs)
    if role == "produce":
        produce(topic, settings)
    elif role == "consume":
        consume(name, topic, settings)
    else:
        for group in GROUPS:
            threading.Thread(target=watch, args=(group, topic, settings)).start()


if __name__ == "__main__":
    main()
