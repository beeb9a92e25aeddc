"""Import what the kubelet runs against a container: its probes and lifecycle hooks."""

import re

from nomadpy.importers.check_delay import capped_delay_s
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.kubernetes.pod_data import expand
from nomadpy.importers.model import Check, Container, Rule
from nomadpy.importers.source import Field
from nomadpy.models.nodes.node import DOCKER_OPTIONS_ATTRIBUTE

_SLEEP = re.compile(
    r"(?:(?:/usr)?(?:/bin/)?(?:ba)?sh -c )?(?:/usr)?(?:/bin/)?sleep ([0-9]{1,5})s?;?"
)


def add_probes(pod: Pod, spec: Field, container: Container) -> None:
    """Import the readiness, liveness and startup probes as checks."""
    if probe := spec["readinessProbe"]:
        readiness = _check(pod, spec, probe, restarts=False)
        readiness.delay_s = capped_delay_s(readiness.grace_s, probe)
        container.checks.append(readiness)
    if probe := spec["livenessProbe"]:
        liveness = _check(pod, spec, probe, restarts=True)
        container.checks.append(liveness)
        # Without another probe, only this one can keep traffic away from a broken release.
        if spec["readinessProbe"] or spec["startupProbe"]:
            liveness.starts_passing = True
            liveness.delay_s = capped_delay_s(liveness.grace_s, probe)
    if probe := spec["startupProbe"]:
        startup = _check(pod, spec, probe, restarts=True)
        startup.is_startup = True
        startup.delay_s = capped_delay_s(startup.grace_s, probe)
        container.checks.append(startup)
        if container.sidecar:
            probe.blocks("the containers after this sidecar start without waiting for its probe")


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
    probe["terminationGracePeriodSeconds"].approximate("the pod's grace period applies instead")
    probe["grpc"].accept(service="")
    for key, kind in (("httpGet", "http"), ("tcpSocket", "tcp"), ("grpc", "grpc")):
        if probe[key]:
            check.kind, check.port = kind, pod.port(probe[key]["port"])
            probe[key].accept(host="")
    if http := probe["httpGet"]:
        check.path = "/" + http["path"].text().removeprefix("/")
        check.https = http["scheme"].choice({"HTTP": False, "HTTPS": True}, False)
        check.headers = {
            header["name"].required(): header["value"].text() for header in http["httpHeaders"]
        }
    if not check.port and not check.command:
        raise probe.error("requires one of httpGet, tcpSocket, grpc, or exec")
    return check


def add_hooks(pod: Pod, lifecycle: Field, container: Container) -> None:
    """Import `postStart`, `preStop` and `stopSignal`."""
    container.stop_signal = lifecycle["stopSignal"].text()
    lifecycle["postStart"]["sleep"].approximate("the container is ready without this delay")
    _add_command(pod, lifecycle["postStart"], "post_start", container)
    grace_s = container.stop_wait_s or 0
    if (delay_s := _sleep_s(lifecycle["preStop"])) is not None:
        # Such a hook keeps the pod serving after it is deregistered, as `shutdown_delay` does.
        pod.group.shutdown_delay_s = max(pod.group.shutdown_delay_s, min(delay_s, round(grace_s)))
    elif _add_command(pod, lifecycle["preStop"], "pre_stop", container):
        # Either the hook or the shutdown may need the whole grace period, and the driver gives each half of the timeout.
        container.stop_wait_s = 2 * grace_s


def _sleep_s(hook: Field) -> int | None:
    """Return the duration of a hook that only sleeps."""
    if hook["sleep"]:
        return hook["sleep"]["seconds"].integer()
    match = _SLEEP.fullmatch(" ".join(hook["exec"]["command"].texts()).strip())
    return int(match[1]) if match else None


def _add_command(pod: Pod, hook: Field, option: str, container: Container) -> bool:
    """Return whether the hook has a command."""
    hook["httpGet"].skip("a hook cannot send a request; use exec with curl or wget")
    hook["tcpSocket"].omit("Kubernetes does not run this kind of hook either")
    if command := hook["exec"]["command"].texts():
        container.options[option] = [{"command": command}]
        pod.group.rules.append(Rule(f"attr.{DOCKER_OPTIONS_ATTRIBUTE}", "set_contains", option))
    return bool(command)
