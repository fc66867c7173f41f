"""The Celery producer and worker of scripts/test redis-failover.

usage: failover_celery.py PORT DIRECTORY work
       failover_celery.py PORT DIRECTORY produce PREFIX COUNT

Both append job IDs to the files accepted, refused and ran in the directory.
"""

import itertools
import sys
import time
from pathlib import Path

from celery import Celery
from kombu.exceptions import OperationalError
from redis import RedisError

from harness import url

PORT, DIRECTORY, ROLE = sys.argv[1:4]
# The pause between submissions keeps jobs arriving while a node is killed.
PAUSE = 0.005

app = Celery(broker=url(PORT))
app.conf.task_acks_late = True
# With the defaults, an unacknowledged job is redelivered after an hour, by a scan that runs every 100 seconds under
# a lock that lasts five minutes.
app.conf.broker_transport_options = {
    "visibility_timeout": 10,
    "unacked_restore_interval": 2,
    "unacked_restore_throttle": 1,
    "unacked_mutex_expire": 10,
}


def record(file: str, job: str) -> None:
    with Path(DIRECTORY, file).open("a") as lines:
        lines.write(f"{job}\n")


def run(job: str) -> None:
    record("ran", job)


run_task = app.task(run, name="run")


def produce(prefix: str, count: int) -> None:
    """Submits jobs until `count` are accepted. Each attempt has its own ID, because a failed one may still run."""
    jobs = (f"{prefix}-{attempt}" for attempt in itertools.count())
    while count:
        job = next(jobs)
        try:
            run_task.delay(job)
        except (OperationalError, RedisError) as error:
            print(f"{job}: {error!r}", file=sys.stderr)
            record("refused", job)
        else:
            record("accepted", job)
            count -= 1
        time.sleep(PAUSE)


if __name__ == "__main__":
    if ROLE == "work":
        app.worker_main(["worker", "--concurrency", "4"])
    else:
        produce(sys.argv[4], int(sys.argv[5]))
