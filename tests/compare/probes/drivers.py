"""What a task sees under each driver and network mode: variables, user, directories, mounts and name resolution."""

import re

from tests.compare.jobs import daemon, group, pairs, run, sections, template
from tests.compare.registry import probe

DRIVERS = ("raw_exec", "exec", "docker")
INSPECT_SCRIPT = r"""
echo '## env'; tr '\0' '\n' </proc/$$/environ
echo '## user'; echo $(id -u):$(id -g)
echo '## umask'; umask
echo '## directory'; pwd
echo '## hostname'; hostname
echo '## hosts'; grep -v -e '^#' -e '^$' /etc/hosts | tr '\t' ' '
echo '## resolv.conf'; grep -v -e '^#' -e '^$' /etc/resolv.conf | sort
echo '## files'
for name in ALLOC_DIR ALLOC_DIR/data ALLOC_DIR/logs ALLOC_DIR/tmp TASK_DIR SECRETS_DIR SECRETS_DIR/api.sock \
    SECRETS_DIR/nomad_token SECRETS_DIR/rendered TASK_DIR/plain TASK_DIR/owned TASK_DIR/new TASK_DIR/new/deep \
    ALLOC_DIR/data/shared; do
  echo "$name=$(eval stat -c "'%a %u:%g'" '$NOMAD_'$name 2>/dev/null)"
done
echo '## writable'
for name in ALLOC_DIR ALLOC_DIR/data ALLOC_DIR/tmp TASK_DIR TASK_DIR/new SECRETS_DIR; do
  eval touch '$NOMAD_'$name/written 2>/dev/null && echo $name=yes || echo $name=no
done
echo '## mounts'
awk -v secrets=$NOMAD_SECRETS_DIR '
  $2 ~ "^/(alloc|local|mnt/r1|mnt/ro|etc/resolv.conf)$" && secrets == "/secrets" { print substr($2, 2) "=" substr($4, 1, 2) }
  $2 == secrets { print "secrets=" $3 " " substr($4, 1, 2) ($4 ~ "noexec" ? " noexec" : "") }' /proc/mounts
"""
TEMPLATES = [
    template("x", "local/plain"),
    template("x", "local/owned", Perms="0640", Uid=1234, Gid=4321),
    template("x", "local/new/deep"),
    template("x", "${NOMAD_SECRETS_DIR}/rendered", Perms="600"),
    template("x", "${NOMAD_ALLOC_DIR}/data/shared"),
]


@probe(each={f"{d}.{mode}": (d, mode) for d in DRIVERS for mode in ("host", "bridge")})
def view(agent, driver, mode):
    mapped = {"Label": "http", "To": 8080} if mode == "bridge" else {"Label": "http"}
    network = {"Mode": mode, "DynamicPorts": [mapped]}
    probe_task = daemon(INSPECT_SCRIPT, driver=driver, Templates=TEMPLATES, Identity={"File": True})
    volumes = {}
    if driver != "raw_exec":
        volumes = {"data": {"Name": "data", "Type": "host", "Source": "shared-r1"}}
        probe_task["VolumeMounts"] = [
            {"Volume": "data", "Destination": "/mnt/${meta.rack}"},
            {"Volume": "data", "Destination": "/mnt/ro", "ReadOnly": True},
        ]
    alloc = run(
        agent, f"view-{driver}-{mode}", group(probe_task, Networks=[network], Volumes=volumes)
    )
    output = alloc.output()
    # Docker's own choices: a container's ID as its host name, and its address on Docker's bridge.
    output = re.sub(r"\b[0-9a-f]{12}\b", "<container id>", output)
    observed = sections(re.sub(r"\b172\.31\.\d+\.\d+\b", "<container ip>", output))
    return observed | {
        name: pairs(observed[name]) for name in ("env", "files", "writable", "mounts")
    }


@probe(each={f"{d}.{mode}": (d, mode) for d in ("exec", "docker") for mode in ("host", "bridge")})
def dns(agent, driver, mode):
    network = {
        "Mode": mode,
        "DNS": {
            "Servers": ["${attr.unique.network.ip-address}", "192.0.2.1"],
            "Searches": ["${node.datacenter}.example", "${NOMAD_META_zone}.${NOMAD_JOB_NAME}"],
            "Options": ["ndots:${NOMAD_ALLOC_INDEX}"],
        },
    }
    script = "echo '## resolv.conf'; grep -v -e '^#' -e '^$' /etc/resolv.conf | sort"
    if (driver, mode) == ("docker", "bridge"):
        network["Hostname"] = "${NOMAD_META_zone}-${NOMAD_ALLOC_INDEX}-${meta.rack}"
        script += "; echo '## hostname'; hostname"
    task_group = group(daemon(script, driver=driver), Networks=[network], Meta={"zone": "north"})
    return sections(run(agent, f"dns-{driver}-{mode}", task_group).output())


@probe(each={driver: (driver,) for driver in DRIVERS})
def user(agent, driver):
    script = """
    echo id=$(id -u):$(id -g); echo USER=$USER; echo LOGNAME=$LOGNAME; echo HOME=$HOME
    echo template=$(stat -c '%a %u:%g' $NOMAD_TASK_DIR/out)
    echo token=$(stat -c '%a %u:%g' $NOMAD_SECRETS_DIR/nomad_token)
    """
    probe_task = daemon(
        script, driver=driver, User="nobody", Templates=[template("x")], Identity={"File": True}
    )
    return pairs(run(agent, f"user-{driver}", group(probe_task)).output())
