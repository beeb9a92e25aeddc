import time
from pathlib import Path

from celery import Celery

app = Celery("shop", broker="redis://redis:6379/0")


@app.task
def export(name):
    """Keep the worker busy for long enough that a deployment has to wait for it."""
    Path("/app/media", f"{name}.started").touch()
    time.sleep(20)
    Path("/app/media", f"{name}.finished").touch()
