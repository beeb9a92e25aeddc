"""Export jobs as Kubernetes manifests.

Each group becomes a pod template with its Services, ConfigMap, and volume claims.
"""

import re
from typing import Any

from nomadpy.importers.export.jobs import Unit, extra_hosts, given, memory_mb, seconds
from nomadpy.importers.export.kubernetes_services import Services
from nomadpy.importers.kubernetes.placement import ATTRIBUTES
from nomadpy.importers.model import identifier, slug
from nomadpy.importers.source import Field
from nomadpy.models.jobs.lifecycle import START_AFTER

Block = dict[str, Any]
_CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}


def documents(units: list[Unit]) -> list[Block]:
    """An object that several groups need is written once."""
    services = Services(units).specs
    manifests = (
        manifest for unit in units for manifest in _Manifests(unit).objects(services[unit])
    )
    return list(
        {
            (manifest["kind"], *manifest["metadata"].values()): manifest for manifest in manifests
        }.values()
    )


def _escaped(text: str) -> str:
    return re.sub(r"\$(?=[$(])", "$$", text)


class _Manifests:
    """The Kubernetes objects for one group."""

    def __init__(self, unit: Unit) -> None:
        self._unit = unit
        self._labels = {"app.kubernetes.io/name": unit.name}
        self._volumes: dict[str, Block] = {}
        self._files: dict[str, str] = {}
        self._member_claims: set[str] = set()
        self._others: list[Block] = []

    def objects(self, services: dict[str, Block]) -> list[Block]:
        metadata = given(labels=self._labels, annotations=self._unit.group["Meta"].mapping())
        controller = self._controller({"metadata": metadata, "spec": self._pod()})
        if self._files:
            self._others.append(self._object("v1", "ConfigMap", data=self._files))
        return [*self._others, controller] + [
            self._object("v1", "Service", name, spec={"selector": self._labels, **spec})
            for name, spec in services.items()
        ]

    def _object(self, version: str, kind: str, name: str = "", **body: Any) -> Block:
        namespace = self._unit.job["Namespace"].text()
        metadata = given(
            name=name or self._unit.name, namespace=namespace != "default" and slug(namespace)
        )
        return {"apiVersion": version, "kind": kind, "metadata": metadata, **body}

    def _controller(self, template: Block) -> Block:
        kind, group = self._unit.job["Type"].text(), self._unit.group
        if "batch" in kind:
            return self._job(template)
        update = group["Update"]
        spec = {
            "selector": {"matchLabels": self._labels},
            "minReadySeconds": seconds(update["MinHealthyTime"]),
            "template": template,
        }
        if kind == "system":
            return self._object("apps/v1", "DaemonSet", spec=spec)
        spec = {"replicas": group["Count"].integer(), **spec}
        if self._member_claims:
            claims = [
                {"metadata": {"name": claim}, "spec": _CLAIM}
                for claim in sorted(self._member_claims)
            ]
            spec |= {
                "serviceName": self._unit.name,
                "podManagementPolicy": "Parallel",
                "volumeClaimTemplates": claims,
            }
            return self._object("apps/v1", "StatefulSet", spec=spec)
        update.accept(AutoPromote="true")
        rolling = {
            "maxUnavailable": update["MaxParallel"].integer() or "100%",
            "maxSurge": update["Canary"].integer(),
        }
        return self._object(
            "apps/v1", "Deployment", spec=spec | {"strategy": {"rollingUpdate": rolling}}
        )

    def _job(self, template: Block) -> Block:
        job, group = self._unit.job, self._unit.group
        if job["Type"].text() == "sysbatch":
            job["Type"].differs("a Kubernetes Job runs once, not on every node")
        template["spec"]["restartPolicy"] = "Never"
        restarts, moves = (
            group[key]["Attempts"].integer() for key in ("RestartPolicy", "ReschedulePolicy")
        )
        spec = given(
            completions=group["Count"].integer(),
            parallelism=group["Count"].integer(),
            backoffLimit=(restarts + 1) * (moves + 1) - 1,
            activeDeadlineSeconds=seconds(group["MaxRunDuration"]) or None,
            template=template,
        )
        periodic = job["Periodic"]
        if not periodic:
            return self._object("batch/v1", "Job", spec=spec)
        periodic.ignore("SpecType")
        schedule = next(iter(periodic["Specs"]), periodic["Spec"])
        text = schedule.text().strip()
        if not re.fullmatch(r"@\w+|((?:[\d*?,/-]|[A-Za-z]{3})+(\s+|$)){5}", text):
            raise schedule.invalid("a standard five-field cron expression for a CronJob")
        cron = given(
            schedule=text,
            timeZone=periodic["TimeZone"].text(),
            concurrencyPolicy="Forbid" if periodic["ProhibitOverlap"].flag() else "Allow",
            suspend=not periodic["Enabled"].flag(),
            jobTemplate={"spec": spec},
        )
        return self._object("batch/v1", "CronJob", spec=cron)

    def _pod(self) -> Block:
        unit = self._unit
        early, main = [], []
        _report_start_order(unit.tasks)
        for task in unit.tasks:
            hook = task["Lifecycle"]["Hook"].text()
            if hook == "prestart":
                early.append(
                    self._container(task)
                    | given(restartPolicy=task["Lifecycle"]["Sidecar"].flag() and "Always")
                )
            elif hook:
                task.skip("a pod cannot start containers after its main containers")
            else:
                main.append(self._container(task) | self._probes(task))
            task["Config"].accept(network_mode="host")
        main[0] |= given(
            ports=[
                given(containerPort=port, hostPort=unit.static[label] or None)
                for label, port in unit.ports.items()
            ]
        )
        hosts = sorted({host.partition(":") for task in unit.tasks for host in extra_hosts(task)})
        return given(
            initContainers=early,
            containers=main,
            volumes=[{"name": name, **source} for name, source in self._volumes.items()],
            nodeSelector=self._node_selector(),
            hostNetwork=any(task["Config"]["network_mode"].value == "host" for task in unit.tasks),
            hostAliases=[{"ip": address, "hostnames": [name]} for name, _, address in hosts],
            terminationGracePeriodSeconds=max(seconds(task["KillTimeout"]) for task in unit.tasks),
        )

    def _node_selector(self) -> Block:
        labels = {attribute: key for key, attribute in ATTRIBUTES.items()}
        selector = {}
        for field, attribute, operator, value in self._unit.constraints():
            label = attribute[5:] if attribute.startswith("meta.") else labels.get(attribute)
            if label and operator in ("=", "=="):
                selector[label] = value
            else:
                field.skip("only constraints that map to a nodeSelector are exported")
        return selector

    def _container(self, task: Field) -> Block:
        unit, config = self._unit, task["Config"]
        config.ignore("healthchecks")
        reserved_mb, limit_mb = memory_mb(task)
        return given(
            name=slug(task["Name"].text()),
            image=unit.text(config["image"]),
            imagePullPolicy=config["force_pull"].flag() and "Always",
            **_command(unit, config),
            workingDir=unit.text(config["work_dir"]),
            env=[
                {"name": key, "value": _escaped(value)}
                for key, value in unit.environment(task).items()
            ],
            resources=given(
                requests={
                    "cpu": f"{task['Resources']['CPU'].integer()}m",
                    "memory": f"{reserved_mb}Mi",
                },
                limits={"memory": f"{limit_mb}Mi"} if limit_mb else None,
            ),
            securityContext=_security(task),
            volumeMounts=self._mounts(task),
        )

    def _mounts(self, task: Field) -> list[Block]:
        unit, mounts = self._unit, []
        files, binds = unit.storage(task)
        for target, content in files.items():
            key = slug(len(self._files), target)
            self._files[key] = content
            self._volumes["config-files"] = {"configMap": {"name": unit.name}}
            mounts.append(given(name="config-files", mountPath=target, subPath=key))
        for bind in binds:
            if not bind.source.startswith(("/", "../alloc/")):
                bind.origin.skip("pods have no task directory")
                continue
            on_node = bind.source.startswith("/")
            name = slug(identifier(bind.source))
            self._volumes[name] = (
                {"hostPath": {"path": bind.source}} if on_node else {"emptyDir": {}}
            )
            mounts.append(given(name=name, mountPath=bind.target, readOnly=bind.read_only))
        return mounts + [
            given(
                name=self._claim(mount),
                mountPath=unit.text(mount["Destination"]),
                subPath=unit.subpath(task, mount),
                readOnly=mount["ReadOnly"].flag(),
            )
            for mount in task["VolumeMounts"]
        ]

    def _claim(self, mount: Field) -> str:
        name, volume = self._unit.volume(mount), self._unit.group["Volumes"][mount["Volume"].text()]
        volume.differs("the claim requests 1Gi and starts out empty")
        if self._unit.job["Type"].text() == "service" and volume["PerAlloc"].flag():
            self._member_claims.add(name)
        else:
            self._volumes[name] = {
                "persistentVolumeClaim": given(claimName=name, readOnly=volume["ReadOnly"].flag())
            }
            self._others.append(self._object("v1", "PersistentVolumeClaim", name, spec=_CLAIM))
        return name

    def _probes(self, task: Field) -> Block:
        probes: Block = {}
        for check, port in self._unit.checks(task):
            restart = check["CheckRestart"]
            limits = {
                "readinessProbe": check["FailuresBeforeCritical"].integer() or 1,
                "livenessProbe": restart["Limit"].integer(),
            }
            new = {
                key: self._probe(check, port, limit)
                for key, limit in limits.items()
                if limit and key not in probes
            }
            if "livenessProbe" in new:
                check.accept(InitialStatus="passing")
                delays = (restart["Grace"], check["InitialDelay"], check["StartPeriod"])
                new["livenessProbe"]["initialDelaySeconds"] = max(map(seconds, delays))
            if "readinessProbe" in new:
                new["readinessProbe"] |= given(
                    initialDelaySeconds=seconds(check["InitialDelay"]) or None,
                    successThreshold=check["SuccessBeforePassing"].integer() or None,
                )
            if not new:
                check.skip("a container supports only one probe of each kind")
            probes |= new
        return probes

    def _probe(self, check: Field, port: int, failures: int) -> Block:
        actions: dict[str, Block] = {
            "script": {"exec": {"command": self._unit.words(check["Command"], check["Args"])}},
            "http": {
                "httpGet": given(
                    path=self._unit.text(check["Path"]),
                    port=port,
                    scheme=check["Protocol"].text().upper(),
                )
            },
            "tcp": {"tcpSocket": {"port": port}},
            "grpc": {"grpc": {"port": port}},
        }
        times = {
            "periodSeconds": seconds(check["Interval"]),
            "timeoutSeconds": seconds(check["Timeout"]),
        }
        return {**check["Type"].choice(actions, {}), **times, "failureThreshold": failures}


def _command(unit: Unit, config: Field) -> Block:
    command, args = unit.words(config["entrypoint"]), unit.words(config["command"], config["args"])
    if command == [""]:
        # This is how Docker clears the image's entrypoint. In a pod, any command does that.
        command, args = args, []
        if not command:
            config["entrypoint"].skip("without a command, the pod runs the image's entrypoint")
    return {"command": list(map(_escaped, command)), "args": list(map(_escaped, args))}


def _security(task: Field) -> Block:
    config = task["Config"]
    ids = re.fullmatch(r"(\d{1,10})?(?::(\d{1,10}))?", task["User"].text())
    if ids is None:
        task["User"].skip("Kubernetes requires a numeric user ID, not a name")
    user, group = (int(part) if part else None for part in (ids.groups() if ids else ("", "")))
    capabilities = {
        key: [capability.upper() for capability in config[f"cap_{key}"].texts()]
        for key in ("add", "drop")
    }
    return given(
        runAsUser=user,
        runAsGroup=group,
        privileged=config["privileged"].flag(),
        readOnlyRootFilesystem=config["readonly_rootfs"].flag(),
        capabilities=given(**capabilities),
    )


def _report_start_order(tasks: list[Field]) -> None:
    """Report prestart tasks that run concurrently with an earlier one, because init containers run in sequence."""
    previous = ""
    for task in tasks:
        if task["Lifecycle"]["Hook"].text() != "prestart":
            continue
        after = task["Meta"][START_AFTER].text().split()
        if previous and previous not in after:
            task["Lifecycle"].differs(f"as an init container, it starts after {previous} exits")
        previous = "" if task["Lifecycle"]["Sidecar"].flag() else task["Name"].text()
