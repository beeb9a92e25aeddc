"""The scheduler settings for a job: the cluster's, overridden by those of its node pool."""

import msgspec

from nomadpy.models.cluster.operator import SchedulerConfiguration
from nomadpy.models.jobs.job import Job
from nomadpy.scheduler.snapshot import Snapshot


def effective_config(snapshot: Snapshot, job: Job) -> SchedulerConfiguration:
    """Return the cluster's settings with the overrides from the job's node pool.

    A team must not use memory that other teams have reserved, unless its node pool allows oversubscription.
    """
    config = snapshot.scheduler_config()
    if config.memory_oversubscription_enabled:
        namespace = snapshot.namespace(job.namespace)
        if namespace is not None and namespace.team is not None:
            config = msgspec.structs.replace(config, memory_oversubscription_enabled=False)
    pool = snapshot.node_pool(job.node_pool)
    overrides = pool.scheduler_configuration if pool is not None else None
    if overrides is None:
        return config
    oversubscribe = overrides.memory_oversubscription_enabled
    return msgspec.structs.replace(
        config,
        scheduler_algorithm=overrides.scheduler_algorithm or config.scheduler_algorithm,
        memory_oversubscription_enabled=config.memory_oversubscription_enabled
        if oversubscribe is None
        else oversubscribe,
    )


def may_preempt(config: SchedulerConfiguration, job_type: str) -> bool:
    """Whether jobs of this type can preempt lower-priority jobs."""
    allowed = config.preemption_config
    return {
        "service": allowed.service_scheduler_enabled,
        "batch": allowed.batch_scheduler_enabled,
        "system": allowed.system_scheduler_enabled,
        "sysbatch": allowed.sys_batch_scheduler_enabled,
    }.get(job_type, False)
