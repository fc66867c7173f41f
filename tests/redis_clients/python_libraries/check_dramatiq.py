"""Checks Dramatiq with the producer on the first port in the arguments and the worker on the second."""

import os
import sys

from harness import TIMEOUT, expect, url, worker


def main(producer_port: str, worker_port: str) -> None:
    os.environ["REDIS_URL"] = url(producer_port)
    from dramatiq_actors import broker, divide

    milliseconds = TIMEOUT * 1000
    messages = [divide.send(10 * number, 10) for number in range(20)]
    with worker(worker_port, "dramatiq", "dramatiq_actors"):
        expect([message.get_result(block=True, timeout=milliseconds) for message in messages], list(range(20)))
        expect(divide.send_with_options(args=(84, 2), delay=200).get_result(block=True, timeout=milliseconds), 42)
        # This raises an error unless every message is acknowledged.
        broker.join(divide.queue_name, timeout=milliseconds)


if __name__ == "__main__":
    main(*sys.argv[1:3])
