"""Find a driver's failure points in a run without faults, then fail each one. Needs root."""

import argparse
import contextlib
import gc
import multiprocessing
import os
import re
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from nomadpy.demo.leftovers import end_processes_of
from tests.support.agent import guests
from tests.support.docker_daemon import IMAGE, PrivateDocker, import_image
from tests.support.podman_service import private_podman
from tests.support.private_host import private_host
from tests.support.step_faults.case import Case, Workload
from tests.support.step_faults.injection import MODES

DRIVERS = ("raw_exec", "exec", "docker", "podman", "java", "qemu")
SLEEP = {"command": "/bin/sleep", "args": ["900"]}


def workload_of(driver, root, stack):
    container = {**SLEEP, "image": IMAGE, "volumes": ["local/cache:/cache"]}
    if driver == "docker":
        docker = PrivateDocker()
        stack.callback(docker.remove)
        docker.start()
        import_image(docker.socket)
        plugins = {driver: {"endpoint": docker.endpoint}}
        return Workload(driver, container, plugins, bridge=True, socket=docker.socket)
    if driver == "podman":
        podman = stack.enter_context(private_podman())
        plugins = {driver: {"socket_path": podman.endpoint}}
        return Workload(
            driver, {**container, "network_mode": "none"}, plugins, socket=podman.socket
        )
    if driver == "java":
        config = {"jar_path": "local/guest.jar", "jvm_options": guests.SMALL_JVM}
        return Workload(driver, config, files=(guests.build_jar(root),))
    if driver == "qemu":
        disk = guests.write_disk(root / "disk.img")
        return Workload(driver, {"image_path": "local/disk.img"}, files=(disk,))
    return Workload(driver, SLEEP, {"raw_exec": {"enabled": True}}, bridge=driver == "raw_exec")


def run_case(root, workload, fault):
    case = Case(root, workload, *fault)
    if problem := case.run():
        print(f"FAILED {fault[1]} at {fault[0]}\n    {problem}", flush=True)
    return bool(problem), case.fired


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("driver", choices=DRIVERS)
    parser.add_argument("--only", default="", help='a regular expression for "MODE at POINT"')
    parser.add_argument("--list", action="store_true", help="print the failure points and exit")
    parser.add_argument("--workers", type=int, default=3)
    options = parser.parse_args()
    os.umask(0o022)
    with contextlib.ExitStack() as stack:
        host = stack.enter_context(private_host())
        subprocess.run(
            "mkdir disk cases && mount --bind disk cases", shell=True, cwd=host, check=True
        )
        root = host / "cases"
        stack.callback(end_processes_of, root)
        # Forked agents would otherwise copy the whole heap at their first collection.
        gc.freeze()
        workload = workload_of(options.driver, root, stack)
        # The first run also creates the bridge and its rules, which later runs do not repeat.
        for _ in range(1 + workload.bridge):
            baseline = Case(root, workload)
            if problem := baseline.run():
                return problem
        if options.list:
            print(*baseline.points, sep="\n")
            return 0
        faults = [
            (point, mode)
            for point in baseline.points
            for mode in MODES
            if re.search(options.only, f"{mode} at {point}")
        ]
        with ProcessPoolExecutor(options.workers, multiprocessing.get_context("fork")) as pool:
            results = list(pool.map(partial(run_case, root, workload), faults))
        failed, fired = sum(row[0] for row in results), sum(row[1] for row in results)
        print(
            f"{options.driver}: {len(baseline.points)} failure points, {len(faults)} cases,"
            f" {fired} reached their fault, {failed} failed"
        )
        # A few operations depend on timing, so not every run reaches them.
        return 1 if failed or fired <= len(faults) * 0.75 else 0


if __name__ == "__main__":
    sys.exit(main())
