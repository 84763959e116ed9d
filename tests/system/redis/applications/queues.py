"""Runs jobs of Celery or RQ. They enter at REDIS_URL, a worker takes them at OTHER_URL, and VICTIM is killed."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager

from celery import Celery
from redis import Redis
from rq import Queue

URL = os.environ["REDIS_URL"]
OTHER_URL = os.environ["OTHER_URL"]
JOBS = range(60)

app = Celery("queues", broker=URL, backend=URL)


def square(number):
    Redis.from_url(URL).rpush("runs", number)
    if number == len(JOBS) // 3:
        os.kill(int(os.environ["VICTIM"]), signal.SIGKILL)
    return number * number


square_task = app.task(square, name="square")


@contextmanager
def worker(command):
    with subprocess.Popen(command.split(), env=os.environ | {"REDIS_URL": OTHER_URL}, stdout=sys.stderr) as process:
        try:
            yield
        finally:
            process.terminate()


def use_celery():
    with worker("celery --quiet --app queues worker --concurrency 2"):
        results = [square_task.delay(number) for number in JOBS]
        squares = [result.get(timeout=60) for result in results]
        assert app.control.ping(timeout=30, limit=1)
        return squares


def use_rq():
    with worker(f"rq worker --quiet --worker-class rq.SimpleWorker --url {OTHER_URL}"):
        queue = Queue(connection=Redis.from_url(URL, socket_timeout=None))
        jobs = [queue.enqueue("queues.square", number) for number in JOBS]
        return [job.latest_result(timeout=60).return_value for job in jobs]


if __name__ == "__main__":
    assert {"celery": use_celery, "rq": use_rq}[sys.argv[1]]() == [number * number for number in JOBS]
    assert sorted(map(int, Redis.from_url(URL).lrange("runs", 0, -1))) == list(JOBS)
    print("passed")
