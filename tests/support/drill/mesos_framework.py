"""A framework on the pymesos library. It runs a command once for each shard, and again if the task is lost.

Arguments: the master, the token, the number of shards, and the command, which gets $SHARD. It prints each status update.
"""

import collections
import itertools
import sys

from pymesos import MesosSchedulerDriver, Scheduler


class ShardScheduler(Scheduler):
    def __init__(self, shards, command):
        self.command, self.waiting = command, collections.deque(range(shards))
        self.launched = {}
        """The shard and the agent of each unfinished task, by task ID."""
        self.attempts = itertools.count()

    def reregistered(self, driver, master):
        print("reregistered", flush=True)
        driver.reconcileTasks([{"task_id": {"value": task_id}} for task_id in self.launched])

    def resourceOffers(self, driver, offers):  # noqa: N802
        for offer in offers:
            # One task per agent, so that every host has one.
            is_busy = any(agent == offer["agent_id"] for _, agent in self.launched.values())
            if is_busy or not self.waiting:
                driver.declineOffer(offer["id"], {"refuse_seconds": 5})
            else:
                driver.launchTasks(offer["id"], [self._next_task(offer["agent_id"])])

    def _next_task(self, agent):
        shard = self.waiting.popleft()
        task_id = f"shard-{shard}-attempt-{next(self.attempts)}"
        self.launched[task_id] = shard, agent
        return {
            "task_id": {"value": task_id},
            "agent_id": agent,
            "name": task_id,
            "command": {
                "value": self.command,
                "environment": {"variables": [{"name": "SHARD", "value": str(shard)}]},
            },
            "resources": [
                {"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.1}},
                {"name": "mem", "type": "SCALAR", "scalar": {"value": 64}},
            ],
        }

    def statusUpdate(self, driver, status):  # noqa: N802
        task_id, state = status["task_id"]["value"], status["state"]
        print(state, task_id, status.get("message", ""), flush=True)
        if state in ("TASK_STAGING", "TASK_RUNNING") or task_id not in self.launched:
            return
        shard, _ = self.launched.pop(task_id)
        if state == "TASK_LOST":
            self.waiting.append(shard)
        if not self.waiting and not self.launched:
            driver.stop()


if __name__ == "__main__":
    master, token, shards, command = sys.argv[1:]
    scheduler = ShardScheduler(int(shards), command)
    framework = {"user": "nobody", "name": "shards"}
    MesosSchedulerDriver(scheduler, framework, master, principal="default", secret=token).run()
