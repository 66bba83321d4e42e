"""A Celery worker or producer that uses a Redis server as broker and result backend. `jobs` describes the arguments."""

import os
import sys
import time

from celery import Celery

URL = f"redis://127.0.0.1:{sys.argv[2]}/0"
RETRY_SECONDS = 0.2

app = Celery("jobs", broker=URL, backend=URL)
app.conf.update(
    task_acks_late=True,
    broker_connection_max_retries=None,
    result_backend_always_retry=True,
    broker_transport_options={"visibility_timeout": 30},
)


def report(line: str) -> None:
    """Writes the line in one call, so that the lines of different threads do not mix."""
    os.write(1, f"{line}\n".encode())


@app.task(name="double")
def double(number: int) -> int:
    report(f"ran {number}")
    return 2 * number


def add(first: int, end: int, pause_ms: int) -> None:
    for number in range(first, end):
        while True:
            try:
                double.apply_async((number,), task_id=f"job-{number}")
                break
            except Exception as error:  # Celery reports a lost connection with several unrelated types.
                report(f"error: {error!r}")
                time.sleep(RETRY_SECONDS)
        report(f"added {number}")
        time.sleep(pause_ms / 1000)


if sys.argv[1] == "work":
    app.worker_main(["worker", "--pool=threads", "--concurrency=8", f"--hostname=worker-{os.getpid()}@localhost"])
else:
    add(int(sys.argv[3]), int(sys.argv[4]), int(sys.argv[5]))
