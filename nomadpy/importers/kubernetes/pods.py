"""Convert a pod spec to a group: containers, ports, resources, and security settings."""

from nomadpy.importers.docker import grace_period, privileged
from nomadpy.importers.kubernetes.objects import quantity
from nomadpy.importers.kubernetes.placement import add_placement
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.kubernetes.pod_data import add_environment, add_mounts, expand
from nomadpy.importers.kubernetes.probes import add_hooks, add_probes
from nomadpy.importers.memory import IDLE_RESERVATION_MB, limit_memory
from nomadpy.importers.model import MIB, Container, Restart, Rule, reference, slug
from nomadpy.importers.source import Field
from nomadpy.importers.target import Cluster
from nomadpy.models.nodes.node import FEATURES_ATTRIBUTE, SHARED_PROCESSES

_RESTART_POLICIES = {name: name for name in ("Always", "OnFailure", "Never")}


def read_pod(pod: Pod) -> None:
    """Fill the pod's group."""
    spec, group = pod.spec, pod.group
    _account_for_settings(pod)
    if spec["hostNetwork"].flag():
        group.network, group.hostname = "host", ""
        if spec["dnsPolicy"].text() == "ClusterFirstWithHostNet":
            spec["dnsPolicy"].blocks("service names do not resolve in host network mode")
    else:
        group.hostname = (
            group.hostname
            or spec["hostnameOverride"].text()
            or spec["hostname"].text()
            or pod.hostname
        )
    if not list(spec["containers"]):
        raise spec["containers"].error("is missing")
    for container_spec in pod.containers:
        for port in container_spec["ports"]:
            _add_port(pod, port)
    for container_spec in spec["initContainers"]:
        policy = container_spec["restartPolicy"].choice(_RESTART_POLICIES, "")
        container = _container(pod, container_spec, is_sidecar=policy == "Always")
        if policy == "Never":
            container.restart = Restart(0)
        elif policy == "OnFailure" and group.restart.attempts == 0:
            container.restart = Restart(group.reschedules or None, 10)
        container.stage = "prestart"
        container.after = [before.name for before in group.containers[-1:]]
        group.containers.append(container)
    group.containers += [_container(pod, container_spec) for container_spec in spec["containers"]]
    for container_spec in spec["containers"]:
        container_spec.accept(restartPolicy=spec["restartPolicy"].text("Always"))
    _share_processes(pod)
    add_placement(spec, group, pod.labels)
    _account_for_fs_group(pod)


def _account_for_settings(pod: Pod) -> None:
    """Account for the pod's settings that have no counterpart in a job."""
    spec = pod.spec
    spec.accept(
        dnsPolicy="ClusterFirst",
        schedulerName="default-scheduler",
        hostPID="false",
        hostIPC="false",
        hostUsers="true",
        setHostnameAsFQDN="false",
        priorityClassName="",
        runtimeClassName="",
        subdomain="",
    )
    spec.accept(dnsPolicy="ClusterFirstWithHostNet", schedulerName="")
    spec.accept(dnsPolicy="")
    spec["os"].accept(name="linux")
    if spec["dnsPolicy"].value == "Default" and not spec["hostNetwork"].flag():
        spec["dnsPolicy"].approximate("service names resolve too")
    for key in ("priority", "priorityClassName", "preemptionPolicy"):
        if spec[key].value:
            spec[key].approximate("the job has the default priority; set priority in the job")
    if spec["tolerations"].value:
        spec["tolerations"].omit("nodes have no taints; use node pools to separate jobs")
    if spec["readinessGates"].value:
        spec["readinessGates"].approximate("only the probes decide whether an instance is ready")
    if spec["overhead"].value:
        spec["overhead"].approximate("only the containers' requests are reserved")


def _share_processes(pod: Pod) -> None:
    """Start the other containers in the first one's PID namespace, which ends when that container exits."""
    setting, group = pod.spec["shareProcessNamespace"], pod.group
    if not setting.flag():
        return
    first, *others = (container for container in group.containers if not container.stage)
    has_sidecars = any(container.sidecar for container in group.containers)
    is_batch = group.restart.attempts is not None or pod.spec["restartPolicy"].value == "OnFailure"
    # Team namespaces, which cannot borrow memory, also reject `pid_mode`.
    if has_sidecars or (others and (is_batch or not pod.destination.may_borrow)):
        setting.blocks("these containers cannot see or signal each other's processes")
        return
    setting.differs("the first container has process ID 1, and any others restart with it")
    for container in others:
        container.stage, container.sidecar = "poststart", True
        container.options["pid_mode"] = f"container:{first.name}-{reference('NOMAD_ALLOC_ID')}"
        group.rules.append(Rule(f"attr.{FEATURES_ATTRIBUTE}", "set_contains", SHARED_PROCESSES))


def _account_for_fs_group(pod: Pod) -> None:
    """Host volumes and scratch directories start out writable by every user, but a new file system does not."""
    fs_group = pod.spec["securityContext"]["fsGroup"]
    mounts = (mount for container in pod.group.containers for mount in container.mounts)
    writable = [mount for mount in mounts if not mount.read_only and mount.kind != "host"]
    is_foreign = any(
        mount.kind == "external" or mount.source in pod.group.csi for mount in writable
    )
    if is_foreign and pod.group.name in pod.destination.started:
        fs_group.differs("the volume's files keep their own group")
    elif is_foreign:
        fs_group.blocks(
            "the volume's files are not given to this group, so the container may be unable to write to it; "
            "change their owner in an init container, and remove fsGroup"
        )
    elif writable:
        fs_group.differs("every user can write to a new volume, and files keep their own group")


def _add_port(pod: Pod, port: Field) -> None:
    port["containerPort"].required()
    label = pod.group.port(port["containerPort"].port(), port["name"].text())
    pod.ports[port["name"].text()] = label
    pod.group.ports[label].map_from(port["hostPort"].port(), port["hostPort"])
    pod.group.ports[label].bind_to(port["hostIP"].text(), port["hostIP"])
    for protocol in ("TCP", "UDP"):
        port.accept(protocol=protocol)


def _container(pod: Pod, spec: Field, *, is_sidecar: bool = False) -> Container:
    container = Container(
        slug(spec["name"].required()),
        image=spec["image"].required(),
        work_dir=spec["workingDir"].text(),
        stop_wait_s=grace_period(pod.spec["terminationGracePeriodSeconds"], 30),
        sidecar=is_sidecar,
    )
    spec.accept(
        terminationMessagePath="/dev/termination-log",
        terminationMessagePolicy="File",
        stdinOnce="false",
    )
    for key in ("terminationMessagePath", "terminationMessagePolicy"):
        if not spec[key].read:
            spec[key].omit("tasks have no termination message; read their logs")
    if spec["resizePolicy"].value:
        spec["resizePolicy"].approximate("a new size replaces the task")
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
    _resources(pod, spec, container)
    add_mounts(pod, spec, container)
    add_probes(pod, spec, container)
    add_hooks(pod, spec["lifecycle"], container)
    return container


def _security(container_context: Field, pod_context: Field, container: Container) -> None:
    if user := container_context["runAsUser"] or pod_context["runAsUser"]:
        group = container_context["runAsGroup"] or pod_context["runAsGroup"]
        container.user = ":".join(str(field.integer()) for field in (user, group) if field)
    for context in (container_context, pod_context):
        context["seccompProfile"].accept(type="RuntimeDefault")
        context["appArmorProfile"].accept(type="RuntimeDefault")
        context["windowsOptions"].omit("it applies only to Windows nodes")
        context.accept(runAsNonRoot="false", procMount="Default")
        if user.integer():
            context.ignore("runAsNonRoot")
        elif not user and not context["runAsNonRoot"].read:
            context["runAsNonRoot"].skip(
                "the container runs as its image's user, even if that is root; set runAsUser"
            )
    pod_context.accept(supplementalGroupsPolicy="Merge")
    pod_context.ignore(
        "fsGroupChangePolicy",
        "seLinuxChangePolicy",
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


def _request(spec: Field, resource: str) -> float:
    """Return a container's or a pod's request, which defaults to its limit."""
    requested, limit = (
        quantity(spec["resources"][key][resource]) for key in ("requests", "limits")
    )
    return requested or limit


def _share_of_pod(pod: Pod, resource: str) -> float:
    """Divide what the pod requests beyond its containers' requests among the containers that have none."""
    requests = [_request(spec, resource) for spec in pod.spec["containers"]]
    return max(0, _request(pod.spec, resource) - sum(requests)) / max(1, requests.count(0))


def _resources(pod: Pod, spec: Field, container: Container) -> None:
    requests, limits = spec["resources"]["requests"], spec["resources"]["limits"]
    shared = pod.spec["resources"]
    container.cores = _request(spec, "cpu") or _share_of_pod(pod, "cpu")
    for limit in (limits["cpu"], shared["limits"]["cpu"]):
        limit.differs("CPU is shared by weight, without a hard limit")
    pod_limit = shared["limits"]["memory"]
    if len(pod.containers) > 1:
        pod_limit.differs("each container without a limit of its own can use this much")
    for memory in (requests["memory"], limits["memory"], shared["requests"]["memory"], pod_limit):
        if 0 < quantity(memory) < MIB:
            raise memory.invalid("at least 1Mi (a lowercase m means thousandths of a byte)")
    reserved_mb = (_request(spec, "memory") or _share_of_pod(pod, "memory")) / MIB
    limit_mb = (quantity(limits["memory"]) or quantity(pod_limit)) / MIB
    if limit_mb and not reserved_mb:
        # The other containers have requested all of the pod's memory.
        reserved_mb = min(limit_mb, IDLE_RESERVATION_MB)
    container.set_memory(reserved_mb, limit_mb, spec)
    if not limit_mb and pod.destination.may_borrow:
        # Kubernetes reserves nothing without a request, but every task reserves some memory.
        container.memory_mb = reserved_mb or IDLE_RESERVATION_MB
        container.options["memory_hard_limit"] = -1
    elif not limit_mb:
        limit_memory([container], Cluster())
        spec.differs(
            f"it reserves {round(container.memory_mb)} MiB and is limited to that, because its namespace has a quota, "
            "belongs to a team or cannot be read; set resources.limits.memory"
        )
    for resources in (requests, limits):
        resources["ephemeral-storage"].approximate("disk space is neither reserved nor limited")
    container.gpus = max(resources["nvidia.com/gpu"].integer() for resources in (requests, limits))
