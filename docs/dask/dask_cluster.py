"""Run a private Dask cluster as a batch job, with as many workers as its scheduler can keep busy."""

from __future__ import annotations

import contextlib
import logging
import secrets
import threading
import time
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import distributed

from nomadpy import sdk

log = logging.getLogger("dask_cluster")

# What Dask's nanny process would set. Workers must agree on hashes, use one core, and release freed memory.
ENVIRONMENT = {
    "PYTHONHASHSEED": "1",
    "MALLOC_TRIM_THRESHOLD_": "65536",
    **{f"{library}_NUM_THREADS": "1" for library in ("OMP", "MKL", "OPENBLAS")},
}


@contextlib.contextmanager
def dask_cluster(
    client: sdk.Client,
    *,
    python: str = "python3",
    driver: str = "exec",
    max_workers: int = 10,
    cpu_mhz: int = 1000,
    memory_mb: int = 1024,
    idle_timeout: timedelta = timedelta(seconds=30),
    orphan_timeout: timedelta = timedelta(minutes=2),
) -> Iterator[distributed.Client]:
    """Yield a Dask client, and remove the cluster after the block. `python` is the nodes' interpreter with Dask."""
    name = f"dask-{secrets.token_hex(4)}"
    # Tasks can read their job's variable without a policy, and the key stays out of the job itself.
    variable = f"nomad/jobs/{name}"

    def task(role: str, *items: str) -> sdk.Task:
        files = [sdk.file("local/node.py", Path(__file__).with_name("node.py").read_text())]
        for item in items:
            text = '{{ (nomadVar "' + variable + '").' + item + " }}"
            files.append(sdk.template(f"secrets/{item}", text))
        command = [python, "${NOMAD_TASK_DIR}/node.py", str(orphan_timeout.total_seconds())]
        return sdk.task(
            role,
            command,
            driver=driver,
            env=ENVIRONMENT,
            files=files,
            cpu_mhz=cpu_mhz,
            memory_mb=memory_mb,
            identity=False,
        )

    service = sdk.service(name, port="dask", check_interval=timedelta(seconds=2))
    # A batch job ends when its tasks exit, so it does not depend on this process to stop it.
    job = sdk.job(
        name,
        sdk.group(
            "scheduler",
            task("scheduler", "cert", "key"),
            ports=["dask"],
            services=[service],
            meta={"nomadpy_public_ports": "dask"},
        ),
        sdk.group("worker", task("worker", "cert", "key", "scheduler"), ports=["dask"], count=0),
        type="batch",
    )
    security = distributed.Security.temporary()
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(client.delete_variable, variable)
        client.put_variable(
            variable, {"cert": security.tls_client_cert, "key": security.tls_client_key}
        )
        client.run(job)
        cleanup.callback(client.stop, name, purge=True)
        log.info("Started job %s", name)
        address = scheduler_address(client, name)
        with client.edit_variable(variable) as items:
            items["scheduler"] = address
        dask = cleanup.enter_context(distributed.Client(address, security=security))

        done = threading.Event()
        scaler = threading.Thread(
            target=scale, args=(client, dask, name, max_workers, idle_timeout, done), daemon=True
        )
        scaler.start()
        cleanup.callback(scaler.join)
        cleanup.callback(done.set)
        yield dask


def scheduler_address(client: sdk.Client, name: str) -> str:
    """Wait for the scheduler to listen."""
    deadline = time.monotonic() + 300
    while not (instances := client.instances(name)):
        states = [
            state
            for alloc in client.allocations(name)
            for state in (alloc.task_states or {}).values()
        ]
        health = client.health(name)
        if any(state.failed or state.restarts for state in states) or time.monotonic() > deadline:
            raise RuntimeError(
                f"The scheduler did not start: {health.reason}. See: nomadpy job logs {name}"
            )
        if health.state == "blocked":
            log.warning("Waiting for the scheduler: %s", health.reason)
        time.sleep(1)
    host, port = instances[0].address, instances[0].port
    return f"tls://[{host}]:{port}" if ":" in host else f"tls://{host}:{port}"


def scale(
    client: sdk.Client,
    dask: distributed.Client,
    name: str,
    max_workers: int,
    idle_timeout: timedelta,
    done: threading.Event,
) -> None:
    """Add workers as soon as there is demand, and remove them once they have been idle for a while."""
    count, needed_at, problem = 0, time.monotonic(), ""
    while not done.wait(1) and dask.status != "closed":
        if (scheduler := dask.scheduler) is None:
            continue
        try:
            target = min(dask.sync(scheduler.adaptive_target, callback_timeout=30), max_workers)
            if target >= count:
                needed_at = time.monotonic()
            elif time.monotonic() - needed_at < idle_timeout.total_seconds():
                target = count
            else:
                target = min(count, dask.sync(scheduler.shrink, count=target, callback_timeout=300))
            if target != count:
                client.scale(name, "worker", target)
                log.info("Scaled to %d workers", count := target)
            health = client.health(name)
            if health.state != "deploying" and health.reason not in ("", problem):
                log.warning("The job is %s: %s", health.state, problem := health.reason)
        except (sdk.NomadError, OSError) as error:
            log.warning("Could not scale the workers, retrying: %s", error)
