"""nomadpy on Debian 13 with systemd and cgroup v2. `./run test-host` runs these in order on one guest.

The file name keeps `./run test` from collecting them.
"""

import json
import os
from pathlib import Path

import pytest

from tests.host import jobs, overlay
from tests.host.guest import Guest
from tests.host.jobs import DRIVERS

ALLOCS = "/var/lib/nomadpy/alloc"
CLI = ". /etc/nomadpy/admin.env; nomadpy"


@pytest.fixture(scope="module")
def guest():
    vm = Guest(Path(os.environ["NOMADPY_HOST_CACHE"]))
    try:
        vm.power_on()
        yield vm
    finally:
        try:
            (vm.cache / "journal.log").write_text(vm.attempt("journalctl -o short-precise").stdout)
        finally:
            vm.cut_power()


def submit(guest, hcl):
    guest.api("jobs", {"Job": guest.api("jobs/parse", {"JobHCL": hcl, "Canonicalize": True})})


def allocs(guest, job):
    """The newest allocation of each group."""
    rows = sorted(guest.api(f"job/{job}/allocations"), key=lambda alloc: alloc["CreateIndex"])
    return {alloc["TaskGroup"]: alloc for alloc in rows}


def until_status(guest, job, status, count):
    def check():
        actual_allocs = allocs(guest, job)
        statuses = [alloc["ClientStatus"] for alloc in actual_allocs.values()]
        assert set(statuses) & {"failed", "complete"} <= {status}, actual_allocs
        return actual_allocs if statuses == [status] * count else None

    return guest.until(check, f"{count} allocations of {job} are {status}")


def stop(guest, job):
    guest.api(f"job/{job}", method="DELETE")
    guest.until(
        lambda: all(a["ClientStatus"] == "complete" for a in allocs(guest, job).values()),
        f"{job} has stopped",
    )


def data(alloc):
    return f"{ALLOCS}/{alloc['ID']}/alloc/data"


def task_logs(guest, allocs):
    """What each group's task has logged."""
    lines = guest.run("; ".join(f"echo : $(cat {data(a)}/life)" for a in allocs.values()))
    return {name: line.split()[1:] for name, line in zip(allocs, lines.splitlines(), strict=True)}


def start_work(guest, name, drivers=DRIVERS):
    submit(guest, jobs.work(name, drivers))
    running = until_status(guest, name, "running", len(drivers))
    wait_for_logs(guest, running, dict.fromkeys(drivers, "start"))
    return running


def wait_for_logs(guest, allocs, expected):
    """Wait until the tasks have logged exactly this; anything else fails immediately."""
    expected_lines = {name: text.split() for name, text in expected.items()}

    def check():
        now = task_logs(guest, allocs)
        assert now == {name: expected_lines[name][: len(entries)] for name, entries in now.items()}
        return now == expected_lines

    guest.until(check, f"the tasks have logged {expected}")


def release(guest, allocs):
    # Writing to the FIFO of a task that has died would block forever.
    guest.run("; ".join(f"echo | timeout 120 tee {data(alloc)}/go" for alloc in allocs.values()))


def finish_without_agent(guest, allocs):
    guest.run("systemctl stop nomadpy")
    release(guest, allocs)
    wait_for_logs(guest, allocs, dict.fromkeys(allocs, "start finished"))
    ids = "|".join(alloc["ID"] for alloc in allocs.values())
    guest.until(
        lambda: guest.run(f"! docker ps | grep -E '{ids}' && echo exited"), "its container exits"
    )


def until_served(guest):
    """Every web server answers on its mapped port and through the service proxy."""
    urls = [f"http://10.0.2.15:{jobs.MAPPED_PORTS[driver]}/" for driver in DRIVERS]
    urls += [f"http://127.0.0.1:{jobs.PROXY_PORTS[driver]}/" for driver in DRIVERS]
    guest.until(
        lambda: guest.run(f"curl -sS -m 10 {' '.join(urls)}").split() == [*DRIVERS, *DRIVERS],
        "the web servers answer",
    )


def until_registered(guest):
    """The current agent process has recovered its tasks and registered the node."""
    journal = "journalctl -o cat _SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID nomadpy)"
    guest.until(lambda: "node is ready" in guest.run(journal), "the node is ready")


def cgroup_of(guest, name, alloc):
    if name.startswith("docker"):
        container = guest.run(f"docker inspect -f '{{{{.Id}}}}' t-{alloc['ID']}")
        return f"/sys/fs/cgroup/nomad.slice/docker-{container}.scope"
    return guest.run(f"ls -d /sys/fs/cgroup/nomad.slice/{alloc['ID']}.t.*.scope")


def unit(guest, name):
    return guest.run(f"systemctl show -P {name} nomadpy")


def test_cluster_init_starts_a_node_with_all_three_drivers(guest):
    assert guest.run("stat -fc %T /sys/fs/cgroup") == "cgroup2fs"
    guest.run(
        "systemctl start docker; mkdir -p /root/box/bin; cp /bin/busybox /root/box/bin/;"
        "chroot /root/box /bin/busybox --install -s /bin;"
        f"tar -C /root/box -c . | docker import - {jobs.IMAGE}"
    )
    assert guest.run("docker info -f '{{.CgroupDriver}}'") == "systemd"
    guest.run("nomadpy cluster init -raw-exec")
    guest.log_in()

    def healthy():
        drivers = [node["Drivers"] or {} for node in guest.api("nodes")]
        return drivers and all(drivers[0].get(name, {}).get("Healthy") for name in DRIVERS)

    guest.until(healthy, "all drivers are healthy")
    assert unit(guest, "Type") == "notify"
    assert guest.run("systemctl show -P Conflicts nomad.slice") == ""
    assert "agent started" in guest.run("journalctl -t nomadpy -o cat")


def test_doctor_finds_nothing_that_fails(guest):
    assert json.loads(guest.run(f"{CLI} doctor -json"))


def test_tasks_of_every_driver_serve_on_the_bridge(guest):
    guest.run(f"cat > web.hcl; {CLI} job run -detach web.hcl", stdin=jobs.web())
    running = until_status(guest, "web", "running", 3)
    until_served(guest)
    wget = "busybox wget -T 30 -qO- http://exec.proxy.nomad:8082/"
    assert guest.run(f"docker exec t-{running['docker']['ID']} {wget}") == "exec"
    for alloc in running.values():
        usage = guest.api(f"client/allocation/{alloc['ID']}/stats")["ResourceUsage"]["MemoryStats"]
        assert usage["MaxUsage"] >= usage["Usage"] > 0


@pytest.mark.parametrize("fault", ["freeze=web", "cut=web", "reset=web", "slow=8s:web"])
def test_a_service_fault_reaches_every_driver_and_ends_on_its_own(guest, fault):
    guest.run(f"{CLI} operator fault -for 30s {fault}")
    urls = " ".join(f"http://10.0.2.15:{port}/" for port in jobs.MAPPED_PORTS.values())
    requests = f"curl -s -m 5 -Z --parallel-immediate -w '%{{http_code}} ' {urls}"
    assert guest.attempt(requests).stdout.split() == ["000"] * len(DRIVERS)
    until_served(guest)
    assert guest.run(requests).count("200") == len(DRIVERS)


def test_an_exec_task_cannot_read_the_hosts_secrets(guest):
    paths = ["/etc/nomadpy/admin.env", "/etc/shadow", "/etc/passwd"]
    # Readable by everyone, so that only the task's isolation can keep it out.
    guest.run("chmod o+r /etc/nomadpy/admin.env /etc/shadow")
    guest.run(f"runuser -u nobody -- cat {' '.join(paths)} > /dev/null")
    submit(guest, jobs.snoop(paths))
    readable = task_logs(guest, until_status(guest, "snoop", "complete", 1))
    guest.run("chmod o-r /etc/nomadpy/admin.env /etc/shadow")
    assert readable == {"exec": ["/etc/passwd"]}


def test_a_task_that_exceeds_its_memory_is_reported_as_oom_killed(guest):
    submit(guest, jobs.oom())
    for alloc in until_status(guest, "oom", "failed", 4).values():
        events = alloc["TaskStates"]["t"]["Events"]
        ends = [event["Details"]["oom_killed"] for event in events if event["Type"] == "Terminated"]
        assert ends == ["true"], events


def test_a_resize_changes_the_limit_of_the_same_cgroup(guest):
    submit(guest, jobs.resizable(32))
    running = until_status(guest, "resizable", "running", 2)
    cgroups = [cgroup_of(guest, name, alloc) for name, alloc in running.items()]
    limits = "cat " + " ".join(f"{cgroup}/memory.max" for cgroup in cgroups)
    for memory_mb in (64, 24):
        submit(guest, jobs.resizable(memory_mb))
        expected = [str(memory_mb << 20)] * 2
        guest.until(lambda want=expected: guest.run(limits).split() == want, "the limits change")
    # systemd owns Docker's cgroups, and must not restore their former limits.
    guest.run("systemctl daemon-reload")
    assert guest.run(limits).split() == expected
    stop(guest, "resizable")


def test_cpu_weights_hold_across_drivers_and_reserved_cores_are_exclusive(guest):
    submit(guest, jobs.spin())
    spinners = until_status(guest, "spin", "running", len(jobs.SHARES))
    submit(guest, jobs.cores())
    holder = cgroup_of(guest, "raw_exec", until_status(guest, "cores", "running", 1)["raw_exec"])
    others = [cgroup_of(guest, name, alloc) for name, alloc in spinners.items()]

    def read(name, directories):
        return guest.run(
            f"for d in {' '.join(directories)}; do head -n 1 $d/{name}; done"
        ).splitlines()

    (core,) = read("cpuset.cpus.effective", [holder])
    shared = [{"0": "1", "1": "0"}[core]] * len(others)
    assert read("cpuset.cpus.effective", others) == shared
    guest.run("systemctl daemon-reload")
    guest.until(lambda: read("cpuset.cpus.effective", others) == shared, "the core is exclusive")

    # All four now compete for the one remaining core.
    def used_s():
        return [int(line.split()[1]) / 1e6 for line in read("cpu.stat", others)]

    release(guest, spinners)
    before = used_s()
    after = guest.until(lambda: sum(now := used_s()) - sum(before) > 10 and now, "they have run")
    used = [new - old for old, new in zip(before, after, strict=True)]
    total = sum(jobs.SHARES.values())
    fractions = {name: cpu_s / sum(used) for name, cpu_s in zip(spinners, used, strict=True)}
    assert fractions == pytest.approx({n: cpu / total for n, cpu in jobs.SHARES.items()}, rel=0.25)
    stop(guest, "spin")

    web = [cgroup_of(guest, name, alloc) for name, alloc in allocs(guest, "web").items()]
    assert read("cpuset.cpus.effective", web) == shared[:3]
    stop(guest, "cores")
    guest.until(lambda: read("cpuset.cpus.effective", web) == ["0-1"] * 3, "the core is shared")


def test_a_restart_and_an_immediate_reload_leave_tasks_and_networks_alone(guest):
    snapshot = "pgrep -f '^busybox httpd|proxy/process[.]py'; ls /sys/class/net"
    before = guest.run(snapshot)
    proxy = guest.run("cat /proc/$(pgrep -f 'proxy/process[.]py')/cgroup")
    assert proxy == "0::/nomad.slice/supervisors"
    guest.run("systemctl restart nomadpy; systemctl reload nomadpy")
    pid = unit(guest, "MainPID")
    until_registered(guest)
    pinged = unit(guest, "WatchdogTimestampMonotonic")
    guest.until(lambda: unit(guest, "WatchdogTimestampMonotonic") != pinged, "a watchdog ping")
    until_served(guest)
    assert (unit(guest, "MainPID"), unit(guest, "NRestarts")) == (pid, "0")
    assert "certificates reloaded" in guest.run(f"journalctl -o cat _PID={pid}")
    assert guest.run(snapshot) == before


def test_a_start_with_an_invalid_setting_fails(guest):
    guest.run("echo 'no_such_setting = 1' > /etc/nomadpy/wrong.hcl")
    assert guest.attempt("systemctl restart nomadpy").returncode != 0
    assert "no_such_setting" in guest.run("journalctl -u nomadpy -o cat -n 30")
    guest.run("rm /etc/nomadpy/wrong.hcl; systemctl restart nomadpy")
    until_registered(guest)


def test_the_unit_of_an_older_release_still_works(guest):
    path = "/etc/systemd/system/nomadpy.service"
    newer = "Type|OOMPolicy|TimeoutStartSec|WatchdogSec|SyslogIdentifier"
    guest.run(f"cp {path} unit; sed -i -E '/^({newer})=/d' {path}; systemctl daemon-reload")
    guest.run("systemctl restart nomadpy")
    assert unit(guest, "Type") == "simple"
    until_registered(guest)
    until_served(guest)
    guest.run(f"systemctl stop nomadpy; cp unit {path}; systemctl daemon-reload")
    guest.run("systemctl start nomadpy")
    until_registered(guest)


def test_a_docker_restart_reruns_interrupted_work_and_no_finished_work(guest):
    work = start_work(guest, "interrupted", ["docker"])
    guest.run("systemctl restart docker")
    wait_for_logs(guest, work, {"docker": "start term-hush start"})
    until_served(guest)

    done = start_work(guest, "finished", ["docker"])
    finish_without_agent(guest, done)
    guest.run("sleep 1; systemctl restart docker; systemctl start nomadpy")
    wait_for_logs(guest, work, {"docker": "start term-hush start term-hush start"})
    until_status(guest, "finished", "complete", 1)
    assert task_logs(guest, done) == {"docker": ["start", "finished"]}
    release(guest, work)
    until_status(guest, "interrupted", "complete", 1)
    until_served(guest)


def test_a_reboot_stops_tasks_with_their_secrets_and_reruns_only_interrupted_work(guest):
    work, done = start_work(guest, "work"), start_work(guest, "done")
    finish_without_agent(guest, done)
    guest.reboot()
    wait_for_logs(guest, work, dict.fromkeys(DRIVERS, "start term-hush start"))
    until_status(guest, "done", "complete", 3)
    assert task_logs(guest, done) == {driver: ["start", "finished"] for driver in DRIVERS}
    until_served(guest)


def test_work_and_services_resume_after_a_power_cut(guest):
    work = until_status(guest, "work", "running", 3)
    guest.run(f"sync {' '.join(f'{data(alloc)}/life' for alloc in work.values())}")
    guest.cut_power()
    guest.power_on()
    wait_for_logs(guest, work, dict.fromkeys(DRIVERS, "start term-hush start start"))
    until_served(guest)
    release(guest, work)
    until_status(guest, "work", "complete", 3)


def test_project_quotas_enforce_the_sizes_of_new_volumes(guest):
    script = Path(__file__).with_name("project_quotas.py").read_text()
    assert guest.run("/opt/nomadpy/current/bin/python -", stdin=script).split() == ["xfs", "ext4"]


def test_backups_freeze_the_tasks_of_every_driver(guest):
    block = (
        'client {\nvolume_backups {\nrepository = "/srv"\npassword_file = "/etc/hostname"\n}\n}\n'
    )
    guest.run("cat > /etc/nomadpy/backups.hcl; systemctl restart nomadpy", stdin=block)
    guest.until(
        lambda: "restic" in guest.attempt(f"{CLI} node status -self -verbose").stdout,
        "restic is found",
    )
    for driver in DRIVERS:
        spec = f"""name = "{driver}"
type = "host"
plugin_id = "mkdir"
parameters {{
  mode = "0777"
}}
capability {{
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}}
"""
        guest.run(f"cat > volume.hcl; {CLI} volume create volume.hcl", stdin=spec)
        submit(guest, jobs.writer(driver))
        until_status(guest, f"writer-{driver}", "running", 1)
        guest.run(f"{CLI} volume backup create {driver}")
        stop(guest, f"writer-{driver}")
        restic = "restic -q -r /srv/default -p /etc/hostname"
        guest.run(f"{restic} restore latest --tag consistent --target /tmp/{driver}")
        first, second = map(int, guest.run(f"stat -c %s /tmp/{driver}/*/[az]").split())
        assert first - second in (0, 1)
    assert len(json.loads(guest.run(f"{restic} snapshots --json --tag consistent"))) == len(DRIVERS)


def test_wireguard_tunnels_cross_nat_and_enforce_policy_without_agents(guest):
    script = Path(__file__).with_name("wireguard_kernel.py").read_text()
    steps = guest.run("/opt/nomadpy/current/bin/python -", stdin=script)
    assert steps.split() == ["connected", "rotated", "blocked"]


def test_wireguard_connects_a_node_behind_nat_and_survives_key_rotation(guest):
    # On a busy machine, an emulated agent starts too slowly for these commands. They resume when rerun.
    if guest.attempt(f"{CLI} node status").returncode:
        guest.until(lambda: guest.run("nomadpy cluster init -raw-exec"), "the cluster runs")
    guest.log_in()
    token = guest.until(lambda: guest.api("cluster/join-token", {"Role": "client"}), "a token")
    guest.run(overlay.BEHIND_NAT)
    join = f"{overlay.REMOTE} cluster join -no-service -raw-exec -node remote {overlay.DATA}"
    guest.until(lambda: guest.run(f"{join} {token['Token']}"), "the client joins")

    def backends():
        return {node["Name"]: node["Backend"] for node in guest.api("network/status")["Nodes"]}

    guest.until(lambda: backends() == {"guest": "wireguard", "remote": "wireguard"}, "both join")
    assert "WireGuard on 2 nodes" in guest.attempt(f"{CLI} doctor").stdout
    submit(guest, overlay.JOB)
    running = until_status(guest, "echo", "running", 2)
    addresses = {
        name: guest.api(f"allocation/{alloc['ID']}")["NetworkStatus"]["Address"]
        for name, alloc in running.items()
    }

    def both_directions_keep_their_source():
        for source, target in (("guest", "remote"), ("remote", "guest")):
            command = overlay.connect_command(running[source]["ID"], addresses[target])
            seen = guest.until(lambda: guest.run(command), f"{source} reaches {target}")  # noqa: B023
            assert seen == addresses[source]

    both_directions_keep_their_source()
    key, endpoint = guest.run("wg show nomadpy-wg endpoints").split()
    assert endpoint.startswith(f"{overlay.NAT_ADDRESS}:")
    guest.until(
        lambda: guest.run("wg show nomadpy-wg peers") not in ("", key), "the remote key is rotated"
    )
    both_directions_keep_their_source()
    assert len(guest.run("wg show nomadpy-wg peers").split()) == 1

    stop(guest, "echo")
    guest.run(overlay.STOP_REMOTE)
    guest.run(f"{overlay.REMOTE} node cleanup -config /var/lib/remote/config")
    assert "nomadpy" not in guest.run("ip -n remote link; ip netns exec remote nft list tables")
    guest.run("ip netns delete remote; ip netns delete router; rm -r /var/lib/remote")


def test_uninstalling_leaves_nothing_behind(guest):
    guest.run("systemctl disable --now nomadpy")
    assert "still running" in guest.attempt("nomadpy node cleanup").stderr
    guest.run("nomadpy node cleanup -force")
    guest.run(
        "rm -r /etc/systemd/system/nomadpy.service* /usr/local/bin/nomadpy /opt/nomadpy /etc/nomadpy"
        " /var/lib/nomadpy; systemctl daemon-reload"
    )
    # Leave out kernel threads, the children of PID 2: an idle worker keeps the name of the last device that it served.
    leftovers = guest.run(
        "ps -N --ppid 2 -o args; ip -br link; iptables-save; cat /proc/mounts; docker ps -a;"
        "systemctl list-units --type=service,scope,slice,mount; ls /run /run/systemd/system /var/lib/cni/networks;"
        "nft list tables; find /etc/systemd /run/systemd/system*; ls /sys/fs/cgroup/nomad.slice || true"
    )
    words = ("nomad", "NOMAD", "CNI", "veth", "httpd", "supervisors", jobs.IMAGE)
    lines = [line for line in leftovers.splitlines() if "ps -N --ppid 2" not in line]
    assert [line for line in lines if any(word in line for word in words)] == []
    assert guest.run("systemctl show -P DropInPaths system.slice") == ""
    assert guest.run("cat /sys/fs/cgroup/system.slice/memory.low") == "0"
