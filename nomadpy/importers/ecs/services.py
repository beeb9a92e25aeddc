"""Import ECS files.

A service becomes a job with the same name, and a task definition with no service becomes a batch job.
"""

import math
import re

from nomadpy.importers.ecs.tasks import read_task
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.memory import limit_memory
from nomadpy.importers.model import (
    DISTINCT_HOSTS,
    Endpoint,
    Group,
    Restart,
    Rule,
    Update,
    Workload,
    one_of,
    slug,
)
from nomadpy.importers.source import Field

REASONS = {
    "taskRoleArn role roleArn": "IAM is not supported; tasks use workload identities",
    "networkConfiguration": "subnets and security groups are not supported",
    "serviceRegistries": "the job is registered as a service under its own name",
    "efsVolumeConfiguration": "the volume is an empty directory on a single node",
    "environmentFiles": "files in S3 are not read; add their contents to environment",
    "repositoryCredentials": "add an auth block to the task or the docker plugin",
}
HARMLESS = {
    "logConfiguration firelensConfiguration": "logs are stored on the node; read them with `nomadpy alloc logs`",
    "cluster clusterArn launchType requiresCompatibilities platformVersion capacityProviderStrategy": (
        "jobs run on this cluster's nodes"
    ),
    "executionRoleArn": "the nodes pull the images, and store the logs",
}
_STATUS = (
    "serviceArn status runningCount pendingCount deployments events createdAt createdBy".split()
)
_ATTRIBUTES = {
    "instanceId": "node.unique.id",
    "host": "node.unique.id",
    "ecs.availability-zone": "node.datacenter",
    "ecs.os-type": "attr.kernel.name",
}
_CLAUSE = re.compile(
    r"attribute:([\w./-]+) *(?:(==|!=|=~) *([^\s()]+)| in *\[([^\]]+)\]| (!?exists))"
)


def read(inputs: Inputs) -> list[Workload]:
    """Accepts AWS CLI input files and the output of its `describe` commands."""
    tasks: dict[str, Field] = {}
    services: list[Field] = []
    for document in inputs.documents():
        _lower_keys(document)
        for entry in (document["services"] or document["service"] or document).each():
            if entry["taskDefinition"].is_text:
                services.append(entry)
                continue
            task = entry["taskDefinition"] or entry
            if tasks.setdefault(task["family"].required(), task) is not task:
                raise task["family"].error("is defined twice; keep only one revision")
    workloads = [_service(service, tasks) for service in services]
    used = {_family(service) for service in services}
    workloads += [_single_run(task) for family, task in tasks.items() if family not in used]
    for workload in workloads:
        if effect := limit_memory(workload.groups[0].containers, inputs.cluster):
            workload.origin.differs(f"a container without a memory limit {effect}")
    return workloads


def _lower_keys(document: Field) -> None:
    """CloudFormation uses the same keys, but capitalized."""
    for field in document.walk():
        if isinstance(field.value, dict) and not field.path.lower().endswith("labels"):
            lowered = {key[:1].lower() + key[1:]: value for key, value in field.value.items()}
            if len(lowered) < len(field.value):
                raise field.error("has two keys that differ only in capitalization")
            field.value = lowered


def _family(service: Field) -> str:
    return service["taskDefinition"].text().rpartition("/")[2].partition(":")[0]


def _revision(name: Field) -> str:
    return name.text().rpartition("/")[2].partition(":")[2]


def _check_revision(reference: Field, task: Field) -> None:
    """An unregistered definition has no revision, so it matches any."""
    held = task["revision"].text() or _revision(task["taskDefinitionArn"])
    if held and _revision(reference) not in ("", held):
        reference.skip(
            f"this revision is not in the imported files, so the job runs revision {held} from {task.place}"
        )


def _single_run(task: Field) -> Workload:
    group = read_task(task)
    group.restart = Restart(0)
    _constraints(task["placementConstraints"], group)
    task["family"].differs(
        "no service in the imported files uses it, so it runs once, like run-task"
    )
    routers = {
        slug(spec["name"].text())
        for spec in task["containerDefinitions"]
        if spec["firelensConfiguration"]
    }
    main = [container for container in group.containers if not container.stage]
    # A log router runs until it is stopped.
    main = [container for container in main if container.name not in routers] or main
    if main and len(group.containers) > 1:
        main[0].leader = True
    if len(main) > 1:
        task["family"].differs(
            f'the task stops when "{main[0].name}" exits, not when any essential container exits'
        )
    return Workload(group.name, task, [group], "batch")


def _service(service: Field, tasks: dict[str, Field]) -> Workload:
    task = tasks.get(_family(service))
    if task is None:
        raise service["taskDefinition"].error(
            f'refers to "{_family(service)}"; add the file that contains that task definition'
        )
    _check_revision(service["taskDefinition"], task)
    service.ignore(*_STATUS, "enableExecuteCommand")
    service["deploymentController"].accept(type="ECS")
    group = read_task(task)
    workload = Workload(slug(service["serviceName"].required()), service, [group])
    if service["schedulingStrategy"].choice({"REPLICA": False, "DAEMON": True}, False):
        workload.type = "system"
    else:
        group.count = service["desiredCount"].integer(1)
    for holder in (task, service):
        _constraints(holder["placementConstraints"], group)
    for strategy in service["placementStrategy"]:
        if strategy["type"].text() == "spread":
            group.spreads.append(_attribute(strategy["field"].required()))
        else:
            strategy.skip("the scheduler uses its own algorithm to choose nodes")
    group.update = _update(service["deploymentConfiguration"], group)
    group.meta |= {tag["key"].required(): tag["value"].text() for tag in service["tags"]}
    breaker = service["deploymentConfiguration"]["deploymentCircuitBreaker"]
    for check in (item for container in group.containers for item in container.checks):
        check.grace_s = max(check.grace_s, service["healthCheckGracePeriodSeconds"].integer())
        check.fails_update = breaker["enable"].flag()
    _endpoints(service, workload.id, group)
    return workload


def _update(config: Field, group: Group) -> Update:
    min_healthy = math.ceil(group.count * config["minimumHealthyPercent"].integer(100) / 100)
    max_count = group.count * config["maximumPercent"].integer(200, least=100) // 100
    breaker = config["deploymentCircuitBreaker"]
    extra = 0 if DISTINCT_HOSTS in group.rules else max_count - group.count
    reverts = breaker["enable"].flag() & breaker["rollback"].flag()
    return Update(group.count - min_healthy, extra, revert=reverts, fail_fast=reverts)


def _endpoints(service: Field, name: str, group: Group) -> None:
    balanced = set()
    for balancer in service["loadBalancers"]:
        balancer.ignore("containerName", "targetGroupArn", "loadBalancerName")
        balancer["containerPort"].required()
        balanced.add(group.port(balancer["containerPort"].port()))
        balancer.differs(
            "no load balancer is configured; the nodes listen on the container's port or its hostPort"
        )
    for at, (label, port) in enumerate(group.ports.items()):
        published = label in balanced and not port.static and group.network != "host"
        first = slug(name, port.inside) if at else name
        outside = port.inside * published
        group.endpoints.append(
            Endpoint(first, label, udp=port.protocols == {"udp"}, published=outside)
        )
        if published and len(port.protocols) > 1:
            # The proxy of a service has one protocol.
            second = slug(name, port.inside, "udp")
            group.endpoints.append(Endpoint(second, label, udp=True, published=outside))
    connect = service["serviceConnectConfiguration"]
    if not connect["enabled"].flag():
        return
    domain = connect["namespace"].text()
    for connect_service in connect["services"]:
        label = connect_service["portName"].required().replace("-", "_")
        if label not in group.ports:
            raise connect_service["portName"].invalid("the name of a port mapping")
        default_name = f"{connect_service['discoveryName'].text(connect_service['portName'].text())}.{domain}".rstrip(
            "."
        )
        aliases = [
            (alias["dnsName"].text(default_name), alias["port"].port())
            for alias in connect_service["clientAliases"]
        ]
        for host, number in aliases or [(default_name, group.ports[label].inside)]:
            if ":" in host:
                raise connect_service.error(
                    "requires a dnsName in clientAliases because the namespace is an ARN"
                )
            group.endpoints.append(Endpoint(slug(name, host, number), label, number, [host]))


def _attribute(name: str) -> str:
    name = name.removeprefix("attribute:")
    return _ATTRIBUTES.get(name, f"meta.{name}")


def _constraints(constraints: Field, group: Group) -> None:
    for constraint in constraints:
        if constraint["type"].choice({"distinctInstance": True, "memberOf": False}, False):
            group.rules.append(DISTINCT_HOSTS)
            continue
        clauses = [
            _CLAUSE.fullmatch(part.strip())
            for part in re.split(" and |&&", constraint["expression"].required())
        ]
        if all(clauses):
            group.rules += [_rule(clause) for clause in clauses if clause]
        else:
            constraint.skip("only attribute comparisons joined by `and` are supported")


def _rule(clause: re.Match[str]) -> Rule:
    name, operator, value, value_list, exists = clause.groups("")
    attribute = _attribute(name)
    if exists:
        return Rule(attribute, "is_set" if exists == "exists" else "is_not_set")
    if value_list:
        return one_of(attribute, [item.strip() for item in value_list.split(",")])
    if operator == "=~":
        return Rule(attribute, "regexp", f"^(?:{value})$")
    return Rule(attribute, operator.replace("==", "="), value)
