"""Parse a service fault as commands spell it. Pure."""

from nomadpy.models.faults import SERVICE_KINDS, SPLIT, ServiceFaultSpec, parse_groups


def parse(text: str, duration_ns: int) -> ServiceFaultSpec | None:
    """Parse KIND=[AMOUNT:][CALLER/]JOB[#REPLICA] or split=GROUPS, or return None. The servers validate the parts."""
    kind, _, target = text.partition("=")
    if kind not in SERVICE_KINDS:
        return None
    if kind == SPLIT:
        spec = ServiceFaultSpec(fault=kind, job=target, duration=duration_ns)
        return spec if parse_groups(target) else None
    amount = ""
    if SERVICE_KINDS[kind].example:
        amount, _, target = target.partition(":")
    target, hash_sign, replica = target.partition("#")
    caller, slash, job = target.rpartition("/")
    # An empty shell variable must not widen the fault to the whole service.
    if not job or (hash_sign and not replica) or (slash and not caller):
        return None
    return ServiceFaultSpec(
        fault=kind, job=job, amount=amount, replica=replica, caller=caller, duration=duration_ns
    )
