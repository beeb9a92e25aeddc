"""Convert a pod spec to a group: containers, ports, resources, and probes."""

from __future__ import annotations

import re

from nomadpy.importers.check_delay import capped_delay_s
from nomadpy.importers.docker import grace_period, privileged
from nomadpy.importers.kubernetes.objects import quantity
from nomadpy.importers.kubernetes.placement import add_placement
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.kubernetes.pod_data import add_environment, add_mounts, expand
from nomadpy.importers.model import MIB, Check, Container, slug
from nomadpy.importers.source import Field

_SLEEP = re.compile(
    r"(?:(?:/usr)?(?:/bin/)?(?:ba)?sh -c )?(?:/usr)?(?:/bin/)?sleep ([0-9]{1,5})s?;?"
)


def read_pod(pod: Pod) -> None:
    """Fill the pod's group."""
    spec, group = pod.spec, pod.group
    spec.accept(
        dnsPolicy="ClusterFirst",
        schedulerName="default-scheduler",
        automountServiceAccountToken="false",
        hostPID="false",
        hostIPC="false",
        hostUsers="true",
        shareProcessNamespace="false",
        priorityClassName="",
    )
    if spec["hostNetwork"].flag():
        group.network, group.hostname = "host", ""
        spec["hostNetwork"].differs("service names do not resolve in host network mode")
    else:
        group.hostname = group.hostname or spec["hostname"].text()
    if not list(spec["containers"]):
        raise spec["containers"].error("is missing")
    for port in (
        port
        for container_spec in (*spec["containers"], *spec["initContainers"])
        for port in container_spec["ports"]
    ):
        _add_port(pod, port)
    for container_spec in spec["initContainers"]:
        container = _container(pod, container_spec)
        container.stage = "prestart"
        container.sidecar = container_spec["restartPolicy"].choice({"Always": True}, False)
        container.after = [before.name for before in group.containers[-1:]]
        group.containers.append(container)
    group.containers += [_container(pod, container_spec) for container_spec in spec["containers"]]
    add_placement(spec, group, pod.labels)


def _add_port(pod: Pod, port: Field) -> None:
    port["containerPort"].required()
    label = pod.group.port(port["containerPort"].port(), port["name"].text())
    pod.ports[port["name"].text()] = label
    pod.group.ports[label].map_from(port["hostPort"].port(), port["hostPort"])
    pod.group.ports[label].bind_to(port["hostIP"].text(), port["hostIP"])
    for protocol in ("TCP", "UDP"):
        port.accept(protocol=protocol)


def _container(pod: Pod, spec: Field) -> Container:
    container = Container(
        slug(spec["name"].required()),
        image=spec["image"].required(),
        work_dir=spec["workingDir"].text(),
        stop_wait_s=grace_period(pod.spec["terminationGracePeriodSeconds"], 30),
    )
    spec.accept(terminationMessagePath="/dev/termination-log", terminationMessagePolicy="File")
    add_environment(pod, spec, container)
    container.entrypoint = [expand(arg, container.env) for arg in spec["command"]]
    container.args = [expand(arg, container.env) for arg in spec["args"]]
    aliases = pod.spec["hostAliases"]
    container.options = {
        "force_pull": spec["imagePullPolicy"].choice(
            {"Always": True, "IfNotPresent": False, "Never": False}, False
        ),
        "tty": spec["tty"].flag(),
        "interactive": spec["stdin"].flag(),
        "extra_hosts": [
            f"{name}:{alias['ip'].required()}"
            for alias in aliases
            for name in alias["hostnames"].texts()
        ],
        # Kubernetes does not run the HEALTHCHECK of an image.
        "healthchecks": {"disable": True},
    }
    _security(spec["securityContext"], pod.spec["securityContext"], container)
    _resources(spec, container)
    add_mounts(pod, spec, container)
    _probes(pod, spec, container)
    _pre_stop(pod, spec["lifecycle"]["preStop"])
    return container


def _pre_stop(pod: Pod, hook: Field) -> None:
    """A hook that only sleeps keeps the pod serving after it is deregistered, as `shutdown_delay` does."""
    command = hook["exec"]["command"]
    delay_s = hook["sleep"]["seconds"].integer()
    if match := _SLEEP.fullmatch(" ".join(str(word.value) for word in command.each()).strip()):
        command.read, delay_s = True, int(match[1])
    delay_s = min(delay_s, round(pod.spec["terminationGracePeriodSeconds"].number(30)))
    pod.group.shutdown_delay_s = max(pod.group.shutdown_delay_s, delay_s)


def _security(container_context: Field, pod_context: Field, container: Container) -> None:
    if user := container_context["runAsUser"] or pod_context["runAsUser"]:
        group = container_context["runAsGroup"] or pod_context["runAsGroup"]
        container.user = ":".join(str(field.integer()) for field in (user, group) if field)
    for context in (container_context, pod_context):
        context["seccompProfile"].accept(type="RuntimeDefault")
        context.accept(runAsNonRoot="false", procMount="Default")
        if user.integer():
            context.ignore("runAsNonRoot")
        elif not user and not context["runAsNonRoot"].read:
            context["runAsNonRoot"].approximate(
                "the container runs as its image's user, even if that is root; set runAsUser"
            )
    pod_context.ignore(
        "fsGroupChangePolicy",
        *(key for key in ("runAsUser", "runAsGroup") if container_context[key]),
    )
    container.options |= {
        "privileged": privileged(container_context["privileged"]),
        "readonly_rootfs": container_context["readOnlyRootFilesystem"].flag(),
        "cap_add": container_context["capabilities"]["add"].texts(),
        "cap_drop": container_context["capabilities"]["drop"].texts(),
        "group_add": [*pod_context["supplementalGroups"].texts(), *pod_context["fsGroup"].texts()],
        "security_opt": []
        if container_context["allowPrivilegeEscalation"].flag(True)
        else ["no-new-privileges"],
    }
    pod_context["fsGroup"].differs(
        "the group is added to the user's groups, but file ownership is not changed"
    )


def _resources(spec: Field, container: Container) -> None:
    requests, limits = spec["resources"]["requests"], spec["resources"]["limits"]
    cpu_limit = quantity(limits["cpu"])
    container.cores = quantity(requests["cpu"]) or cpu_limit
    limits["cpu"].differs("CPU is shared by weight, without a hard limit")
    for memory in (requests["memory"], limits["memory"]):
        if 0 < quantity(memory) < MIB:
            raise memory.invalid("at least 1Mi (a lowercase m means thousandths of a byte)")
    container.set_memory(quantity(requests["memory"]) / MIB, quantity(limits["memory"]) / MIB, spec)
    container.gpus = max(resources["nvidia.com/gpu"].integer() for resources in (requests, limits))


def _probes(pod: Pod, spec: Field, container: Container) -> None:
    if spec["readinessProbe"]:
        readiness = _check(pod, spec, spec["readinessProbe"], restarts=False)
        readiness.delay_s = capped_delay_s(readiness.grace_s, spec["readinessProbe"])
        container.checks.append(readiness)
    if spec["livenessProbe"]:
        liveness = _check(pod, spec, spec["livenessProbe"], restarts=True)
        container.checks.append(liveness)
        # Without a readiness probe, only this one can keep traffic away from a broken release.
        if spec["readinessProbe"]:
            liveness.starts_passing = True
            liveness.delay_s = capped_delay_s(liveness.grace_s, spec["livenessProbe"])
        if startup := spec["startupProbe"]:
            first = _check(pod, spec, startup, restarts=False)
            liveness.grace_s += first.grace_s + first.failures * first.interval_s
            startup.differs(
                "the probe is not run; instead, the liveness probe's grace period is extended by its maximum duration"
            )


def _check(pod: Pod, container: Field, probe: Field, *, restarts: bool) -> Check:
    """The API server replaces 0 by the default. The kubelet expands only literal variables in a command."""
    literal = {variable["name"].text(): variable["value"].text() for variable in container["env"]}
    check = Check(
        "script",
        command=[expand(arg, literal) for arg in probe["exec"]["command"].each()],
        interval_s=probe["periodSeconds"].integer() or 10,
        timeout_s=probe["timeoutSeconds"].integer() or 1,
        grace_s=probe["initialDelaySeconds"].integer(),
        failures=probe["failureThreshold"].integer() or 3,
        restarts=restarts,
        successes=probe["successThreshold"].integer() or 1,
    )
    for key, kind in (("httpGet", "http"), ("tcpSocket", "tcp"), ("grpc", "grpc")):
        if probe[key]:
            check.kind, check.port = kind, pod.port(probe[key]["port"])
    if http := probe["httpGet"]:
        check.path = "/" + http["path"].text().removeprefix("/")
        check.https = http["scheme"].choice({"HTTP": False, "HTTPS": True}, False)
        check.headers = {
            header["name"].required(): header["value"].text() for header in http["httpHeaders"]
        }
    if not check.port and not check.command:
        raise probe.error("requires one of httpGet, tcpSocket, grpc, or exec")
    return check
