"""Copies jobs, removing what Nomad added to them and deciding which ones to start."""

from collections import Counter
from collections.abc import Iterator
from functools import cached_property

from nomadpy.api_client.views import view
from nomadpy.doctor.job_exceptions import needed_exceptions
from nomadpy.migration.behavior import known_differences, placement_problems, with_planned_policies
from nomadpy.migration.intentions import Callers
from nomadpy.migration.kinds import Item, Kind, NotTakenError, SkippedError
from nomadpy.migration.reading import Json
from nomadpy.migration.scheduler import MemoryLimits
from nomadpy.models.jobs.job import Job

_ENVOY_KINDS = ("connect-proxy:", "connect-ingress:")
_ADDED_BY_NOMAD = frozenset(
    f"${{attr.{name}}}"
    for name in (
        "consul.connect",
        "consul.dns.port",
        "consul.grpc",
        "consul.version",
        "plugins.cni.version.consul-cni",
    )
)
"""The targets of the constraints that Nomad adds to groups with Consul services."""


class Jobs(Kind):
    """Copies the latest version of each job, with its current counts."""

    name, list_path, path = "job", "/v1/jobs", "/v1/job"
    key, namespaced = "ID", True
    not_copied = (
        *("Status", "StatusDescription", "Stable", "Version", "VersionTag", "SubmitTime"),
        *("JobModifyIndex", "NomadTokenID", "ManualChange", "ConsulToken", "VaultToken"),
    )

    def rows(self, namespace: str) -> list[Json]:
        """Collapse a job's children, which can number in the thousands, into one row."""
        rows = super().rows(namespace)
        children = Counter(row["ParentID"] for row in rows if row["ParentID"])
        return [
            *(row for row in rows if not row["ParentID"]),
            *({"ID": f"{parent}/*", "Runs": count} for parent, count in children.items()),
        ]

    def read(self, item: Item) -> Json:
        if "Runs" in item.row:
            raise SkippedError(
                f"dispatched or periodic runs ({item.row['Runs']}) will finish in the source cluster"
            )
        job = {**super().read(item), "Region": self.setting.region}
        for group in job["TaskGroups"]:
            _forget_policy_ids(group)
            item.notes += self._without_consul(group)
        item.notes += self._callers.restrict(job)
        self._validate(item, job)
        item.notes += self._memory.lost(job)
        item.notes += (
            f"needs an exception: {needed}" for needed in needed_exceptions(view(Job, job))
        )
        present = self.find(item) if job["Stop"] or self.setting.dry_run else None
        runs_here = present is not None and not present["Stop"]
        if present and runs_here and job["Stop"]:
            _keep_scaling_switches(job, present)
        elif self.setting.dry_run:
            item.behavior = [note for note in item.notes if "is deprecated" not in note]
            item.behavior += self._predictions(item, job, runs_here=runs_here)
        if reason := self._stop_reason(job):
            job["Stop"] = True
            item.notes.insert(0, f"not started: {reason}")
        return job

    @cached_property
    def _callers(self) -> Callers:
        return Callers(self.setting.source)

    @cached_property
    def _memory(self) -> MemoryLimits:
        return MemoryLimits(self.setting)

    def _predictions(self, item: Item, job: Json, *, runs_here: bool) -> Iterator[str]:
        if not runs_here:
            yield from placement_problems(self.setting, item.namespace, job)
        if keeps_data(job):
            yield "the data of its volumes and sticky disks is not copied"
        yield from self._memory.gained(job)
        yield from known_differences(job)

    def differences(self, item: Item, present: Json) -> list[str]:
        """Have the server compare the jobs, because it knows the defaults. Ignore whether the job is stopped."""
        body = {"Job": {**item.wanted, "Stop": present["Stop"]}, "Diff": True}
        diff = self.setting.target.put(f"{self.place(item)}/plan", body, item.query)["Diff"]
        return [
            label.format(part["Name"])
            for key, label in (("Fields", "{}"), ("Objects", "{}"), ("TaskGroups", 'group "{}"'))
            for part in diff[key] or []
            if part["Type"] != "None"
        ]

    def is_due(self, item: Item) -> bool:
        """Start a job that an earlier run copied as stopped, unless it has already run in this cluster."""
        if item.wanted["Stop"] or not (item.present and item.present["Stop"]):
            return False
        versions = self.setting.target.get(f"{self.place(item)}/versions", item.query)["Versions"]
        return all(version["Stop"] for version in versions)

    def write(self, item: Item) -> None:
        body = {"Job": item.wanted, "EnforceIndex": True, "JobModifyIndex": 0}
        if item.present:
            body["Job"] = {**item.wanted, "Stop": item.present["Stop"] and not self.is_due(item)}
            body["JobModifyIndex"] = item.present["JobModifyIndex"]
        self.setting.target.put("/v1/jobs", body, item.query)

    def _stop_reason(self, job: Json) -> str:
        if job["Stop"]:
            return "it is stopped in the source"
        if job["Type"] in ("batch", "sysbatch") and not (
            job["Periodic"] or job["ParameterizedJob"]
        ):
            return "starting a batch job would repeat its work"
        if keeps_data(job):
            return "it has volumes or a sticky disk. Move the data, then run `nomadpy job start`"
        return "it would run in both clusters. Move it with -move" if self.setting.stopped else ""

    def _validate(self, item: Item, job: Json) -> None:
        response = self.setting.target.put("/v1/validate/job", {"Job": job}, item.query)
        problems = response["ValidationErrors"] or list(filter(None, [response["Error"]]))
        # A dry run does not actually create the namespaces and pools that it reports as created.
        expected = tuple(
            f'in nonexistent {kind.replace("-", " ")} "{name}"'
            for kind in ("namespace", "node-pool")
            for name in self.setting.planned[kind]
        )
        if problems := [problem for problem in problems if not problem.endswith(expected)]:
            raise NotTakenError("; ".join(problems))
        lines = map(str.strip, response["Warnings"].splitlines())
        planned = self.setting.planned
        outdated = [
            *(f'host volume "{name.rpartition(" on ")[0]}"' for name in planned["volume"]),
            *(f'variable "{name}" does not exist' for name in planned["variable"]),
            # `MemoryLimits` also knows the source's setting, and the one that a dry run would copy.
            "memory_max value will be ignored",
        ]
        notes = [line[2:] for line in lines if line.startswith("* ")]
        notes = with_planned_policies(self.setting, job, notes)
        item.notes += [note for note in notes if not any(text in note for text in outdated)]

    def _without_consul(self, group: Json) -> list[str]:
        """Remove what Nomad added for a group's Consul services, and return notes for the report."""
        services = [
            service
            for owner in (group, *group["Tasks"])
            for service in owner.get("Services") or []
            if service.get("Provider") != "nomad"
        ]
        if not services:
            return []
        # The node's own proxy replaces Envoy.
        group["Tasks"] = [t for t in group["Tasks"] if not t["Kind"].startswith(_ENVOY_KINDS)]
        for owner in (group, *group["Tasks"]):
            owner["Constraints"] = [
                constraint
                for constraint in owner["Constraints"] or []
                if constraint["LTarget"] not in _ADDED_BY_NOMAD
            ]
        if not self.setting.consul_services:
            return []
        for service in services:
            service.update(Provider="" if service.get("Connect") else "nomad", Identity=None)
        return [
            f'service "{service["Name"]}" now uses built-in service discovery instead of Consul'
            for service in services
        ]


def _forget_policy_ids(group: Json) -> None:
    task_policies = [
        policy for task in group["Tasks"] for policy in task.get("ScalingPolicies") or []
    ]
    for policy in filter(None, [group.get("Scaling"), *task_policies]):
        policy.update(ID="", CreateIndex=0, ModifyIndex=0)


def _keep_scaling_switches(job: Json, present: Json) -> None:
    """Stopping a job in the source disables its scaling policies, which must not follow it here."""
    policies = {group["Name"]: group.get("Scaling") for group in present["TaskGroups"]}
    for group in job["TaskGroups"]:
        if group.get("Scaling") and (policy := policies.get(group["Name"])):
            group["Scaling"]["Enabled"] = policy["Enabled"]


def keeps_data(job: Json) -> bool:
    """Whether a job has volumes or a sticky disk."""
    return any(
        group.get("Volumes") or (group.get("EphemeralDisk") or {}).get("Sticky")
        for group in job["TaskGroups"]
    )
