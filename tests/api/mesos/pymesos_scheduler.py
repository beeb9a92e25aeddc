"""A framework on the pymesos library. It keeps two tasks running, and prints what happens as JSON lines."""

import json
import sys
import uuid

from pymesos import MesosSchedulerDriver, Scheduler


class RestartingScheduler(Scheduler):
    def __init__(self):
        self.live = set()

    def report(self, *words):
        print(json.dumps(words), flush=True)

    def registered(self, driver, framework_id, master):
        self.report("registered", framework_id["value"])

    def reregistered(self, driver, master):
        self.report("reregistered")
        driver.reconcileTasks([{"task_id": {"value": name}} for name in self.live])

    def resourceOffers(self, driver, offers):  # noqa: N802
        for offer in offers:
            names = [str(uuid.uuid4()) for _ in range(min(1, 2 - len(self.live)))]
            self.live.update(names)
            tasks = [
                {
                    "task_id": {"value": name},
                    "agent_id": offer["agent_id"],
                    "name": "sleeper",
                    "command": {"value": "exec sleep 600"},
                    "resources": [
                        {"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.1}},
                        {"name": "mem", "type": "SCALAR", "scalar": {"value": 32}},
                    ],
                }
                for name in names
            ]
            driver.launchTasks(offer["id"], tasks, {"refuse_seconds": 1})

    def statusUpdate(self, driver, status):  # noqa: N802
        name = status["task_id"]["value"]
        self.report(status["state"], name)
        if status["state"] not in ("TASK_STAGING", "TASK_RUNNING"):
            self.live.discard(name)


if __name__ == "__main__":
    master, secret = sys.argv[1:]
    framework = {"user": "nobody", "name": "keeper"}
    MesosSchedulerDriver(
        RestartingScheduler(), framework, master, principal="default", secret=secret
    ).run()
