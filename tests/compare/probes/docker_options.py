"""Docker options that interact with the group's network or with defaults."""

from tests.compare.jobs import daemon, group, run, task
from tests.compare.registry import probe

BRIDGE = [{"Mode": "bridge", "DNS": {"Servers": ["192.0.2.53"]}}]


@probe
def own_options_keep_the_groups_names(agent):
    script = 'grep -c -w "$(hostname)" /etc/hosts; grep -c -w db /etc/hosts; grep ^nameserver /etc/resolv.conf'
    config = {"extra_hosts": ["db:192.0.2.9"], "dns_options": ["ndots:2"]}
    task_group = group(daemon(script, driver="docker", Config=config), Networks=BRIDGE)
    return {"output": run(agent, "docker-own-names", task_group).output()}


@probe
def zero_cfs_period_is_the_default(agent):
    config = {"cpu_hard_limit": True, "cpu_cfs_period": 0}
    task_group = group(task(driver="docker", Config=config))
    return {"status": run(agent, "docker-cfs-period", task_group).wait_finished()}
