"""A warm worker for tests. Its parameter `do` selects what it does, and it logs each execution to $LEDGER."""

import os
import time
from pathlib import Path

from nomadpy import sdk


def note(work, event):
    with Path(os.environ["LEDGER"]).open("a") as ledger:
        ledger.write(f"{work.run_id} {event} {os.getpid()}\n")


def executions(work):
    return Path(os.environ["LEDGER"]).read_text().count(f"{work.run_id} start")


def copy_files(work):
    for path in work.input_dir.rglob("*"):
        if path.is_file():
            target = work.output_dir / path.relative_to(work.input_dir)
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(path.read_bytes().upper())
    return {"dirs": [str(work.input_dir), str(work.output_dir)], "payload": work.payload.decode()}


def stream(work, signal):
    """Fail the first execution once its output has been read."""
    yield f"{executions(work)} "
    while not signal.exists():
        time.sleep(0.05)
    signal.unlink()
    if executions(work) == 1:
        raise RuntimeError("the stream broke")
    yield "done"


def handle(work):
    note(work, "start")
    action = work.meta["do"]
    value = work.meta.get("value", "")
    if action == "sleep":
        deadline = time.monotonic() + float(value)
        while time.monotonic() < deadline:
            note(work, "tick")
            time.sleep(0.1)
    if action == "crash" and executions(work) <= int(value):
        os._exit(3)
    if action == "poison":
        time.sleep(float(value))
        os._exit(3)
    if action == "link":
        (work.output_dir / "dangling").symlink_to("nowhere")
    if action == "misname":
        (work.output_dir / os.fsdecode(b"caf\xe9")).touch()
    if action == "tidy":
        work.input_dir.rmdir()
    if action == "abandon":
        Path(value).write_text(str(work.input_dir))
        os._exit(3)
    if action == "raise":
        raise RuntimeError("the model is on fire")
    if action == "reject":
        raise sdk.ValidationError("no such color")
    if action == "stream":
        return stream(work, Path(value))
    if action == "files":
        return copy_files(work)
    if action == "bytes":
        return b"\xff" * int(value)
    return {"value": value, "payload": work.payload.decode(), "version": os.environ["VERSION"]}


if __name__ == "__main__":
    sdk.serve(handle)
