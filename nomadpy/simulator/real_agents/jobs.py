"""Users whose jobs exercise the real client: restarts, lifecycles, delays, disks and `disconnect` blocks."""

from typing import Any

from nomadpy.runtime.units import SECOND
from nomadpy.simulator.workloads.jobs import User

RECONCILE = ("best_score", "keep_original", "keep_replacement", "longest_running")


class TaskUser(User):
    """Owns one job. Every other user keeps its tasks running while their node is disconnected."""

    may_scale = False

    def _job(self, generation: int) -> dict[str, Any]:
        job = super()._job(generation)
        uniform = self._entropy.uniform
        group = job["TaskGroups"][0]
        group["RestartPolicy"] = {
            "Attempts": 2,
            "Delay": SECOND,
            "Interval": 60 * SECOND,
            "Mode": "fail",
        }
        if self.promise.kind == "batch":
            # A batch job must eventually finish, however often its tasks fail.
            group["ReschedulePolicy"] = {
                "Attempts": 0,
                "Interval": 0,
                "Delay": 5 * SECOND,
                "DelayFunction": "constant",
                "Unlimited": True,
            }
        elif int(self.promise.job_id.rpartition("-")[2]) % 2:
            group["Disconnect"] = self._disconnect()
        if uniform(0, 1) < 0.3:
            group["ShutdownDelay"] = SECOND
        if uniform(0, 1) < 0.3:
            group["EphemeralDisk"] = {"Sticky": True, "SizeMB": 300}
        main = group["Tasks"][0]
        group["Services"] = [{"Name": "group", "PortLabel": "80"}]
        main["Services"] = [{"Name": "task", "PortLabel": "81", "Tags": [str(generation)]}]
        if generation // 2 % 3 == 1:
            group["Tasks"] += [
                _lifecycle_task("first", "prestart", {"run_for": 0.5}),
                _lifecycle_task("sidecar", "prestart", {}, sidecar=True),
                _lifecycle_task("last", "poststop", {"run_for": 0.5}),
            ]
        main["KillTimeout"] = 3 * SECOND
        return job

    def _disconnect(self) -> dict[str, Any]:
        if self._entropy.uniform(0, 1) < 0.2:
            return {"StopOnClientAfter": 12 * SECOND}
        return {
            "LostAfter": int(self._entropy.uniform(3, 20)) * SECOND,
            "Replace": self._entropy.uniform(0, 1) < 0.7,
            "Reconcile": self._entropy.choice(RECONCILE),
        }


def _lifecycle_task(
    name: str, hook: str, config: dict[str, Any], *, sidecar: bool = False
) -> dict[str, Any]:
    return {
        "Name": name,
        "Driver": "mock_driver",
        "Config": config,
        "Lifecycle": {"Hook": hook, "Sidecar": sidecar},
        "Resources": {"CPU": 50, "MemoryMB": 20},
    }
