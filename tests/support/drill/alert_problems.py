"""Real problems for the alert drill. Each is a context manager that causes it on entry and repairs it on exit."""

import contextlib
import json
import tempfile
from pathlib import Path

from jepsen_style.lab.lan import GATEWAY

from nomadpy.faults.clock import skew
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server
from tests.support.waiting import wait

MANUAL_CLUSTER = "http://127.0.0.1:5646"
"""A separate server on the console host, with certificates that do not renew."""

_SNAPSHOTS = "/var/lib/nomadpy-snapshots"
_JOB = """
job "{name}" {{
  {job}
  constraint {{
    attribute = "${{node.unique.name}}"
    value     = "console"
  }}
  group "app" {{
    {group}
    restart {{ attempts = 0 }}
    reschedule {{
      attempts  = 0
      unlimited = false
    }}
    task "app" {{
      driver = "exec"
      config {{
        command = "/bin/sh"
        args    = ["-c", {script}]
      }}
      resources {{
        cpu    = 20
        memory = {memory_mb}
      }}
    }}
  }}
}}
"""
_PERIODIC = 'type = "batch"\nperiodic {\ncrons = ["* * * * *"]\nprohibit_overlap = true\n}'
_ROUTE = """
network {{
  port "http" {{}}
}}
service {{
  name     = "{name}"
  port     = "http"
  provider = "nomad"
  ingress {{
    host_names = ["{name}.example"]
    {setting}
  }}
}}
"""
_VOLUME = """
name      = "{name}"
plugin_id = "mkdir"
{settings}
constraint {{
  attribute = "${{node.unique.name}}"
  value     = "storage"
}}
capability {{
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}}
"""
_YEARLY_BACKUP = 'backup { schedule = "0 3 1 1 *" }'
_MANUAL_SERVER = """
name      = "manual"
data_dir  = "/var/lib/manual"
bind_addr = "127.0.0.1"
ports {
  http = 5646
  rpc  = 5647
}
server {
  enabled          = true
  bootstrap_expect = 1
}
tls {
  rpc       = true
  ca_file   = "nomad-agent-ca.pem"
  cert_file = "global-server-nomad.pem"
  key_file  = "global-server-nomad-key.pem"
}
"""


def prepare(site):
    """Restart the agents with scheduled snapshots, and the guarded one with an adjustable clock."""
    site.guarded.clock, prefix = _adjustable_clock(site.guarded)
    site.guarded.run(f"sed -i 's|^ExecStart=|&{prefix} |' /etc/systemd/system/nomadpy.service")
    for host in site.hosts:
        host.write(
            "/etc/nomadpy/snapshots.hcl",
            f'snapshot_agent {{\ninterval = "1m"\nlocal_storage {{ path = "{_SNAPSHOTS}" }}\n}}',
        )
        host.run(f"mkdir -p {_SNAPSHOTS}; systemctl daemon-reload; systemctl restart nomadpy")
        site.wait_for_cluster()
    site.make_leader(site.console)


def _adjustable_clock(host):
    """Return a clock, and the command prefix that makes a program use it."""
    directory = Path(tempfile.mkdtemp(dir=host.home))
    directory.chmod(0o755)
    clock = skew.FaultyClock(directory / "clock")
    variables = skew.environment(skew.build(directory), clock.file)
    return clock, " ".join(["env", *map("=".join, variables.items())])


def _run(site, name, script="exec sleep 1d", *, job="", group="", memory_mb=32, flags="-detach"):
    text = _JOB.format(
        name=name, job=job, group=group, script=json.dumps(script), memory_mb=memory_mb
    )
    (site.project / "job.hcl").write_text(text)
    site.nomadpy(f"job run {flags} job.hcl")


def _serve(site, name, *, status="200 OK", setting="redirect = false"):
    script = (
        f"cd local; mkdir -p cgi-bin; printf '#!/bin/sh\necho Status: {status}; echo' >cgi-bin/index.cgi;"
        "chmod +x cgi-bin/index.cgi; exec busybox httpd -f -p $NOMAD_PORT_http"
    )
    _run(site, name, script, group=_ROUTE.format(name=name, setting=setting))


def _volume(site, name, settings=""):
    (site.project / "volume.hcl").write_text(_VOLUME.format(name=name, settings=settings))
    site.nomadpy("volume create volume.hcl")
    (row,) = (row for row in site.get("/v1/volumes", type="host") if row["Name"] == name)
    return site.get(f"/v1/volume/host/{row['ID']}")


def _fill(site, volume, size_mb):
    site.storage.run(f"head -c {size_mb}M /dev/zero >{volume['HostPath']}/data")


@contextlib.contextmanager
def blocked_job(site):
    _run(site, "oversized", memory_mb=1_000_000)
    yield
    _run(site, "oversized")


@contextlib.contextmanager
def crashed_instance(site):
    script = "until [ -e local/crash ]; do sleep 2; done; exit 1"
    _run(site, "pair", script, group="count = 2", flags="")
    site.nomadpy("alloc exec -job pair touch /local/crash")
    yield
    _run(site, "pair", group="count = 2")


@contextlib.contextmanager
def rolled_back_deployment(site):
    update = "update { auto_revert = true }"
    _run(site, "released", job=update, flags="")
    _run(site, "released", "exit 1", job=update)
    yield
    _run(site, "released", "exec sleep 2d", job=update)


@contextlib.contextmanager
def failed_run(site):
    _run(site, "report", "exit 1", job=_PERIODIC)
    yield
    _run(site, "report", "true", job=_PERIODIC)


@contextlib.contextmanager
def stuck_run(site):
    _run(site, "export", job=_PERIODIC)
    yield
    _run(site, "export", "true", job=_PERIODIC)
    (run,) = site.get("/v1/jobs", prefix="export/")
    site.nomadpy(f"job stop -detach {run['ID']}")


@contextlib.contextmanager
def skewed_clock(site):
    site.guarded.clock.bump(40)
    yield
    site.guarded.clock.heal()


@contextlib.contextmanager
def expiring_agent_certificate(site):
    host = site.console
    clock, prefix = _adjustable_clock(host)
    host.write("manual.hcl", _MANUAL_SERVER)
    host.run("nomadpy tls ca create && nomadpy tls cert create -server -days 100")
    clock.bump(95 * 86_400)
    pid = host.run(f"{prefix} nomadpy agent -config manual.hcl >manual.log 2>&1 & echo $!")
    yield
    host.run(f"rm global-server-*; nomadpy tls cert create -server && kill -HUP {pid}")


@contextlib.contextmanager
def blocked_tunnel(site):
    rule = "INPUT -p udp --dport 4650:4651 -j DROP"
    site.guarded.run(f"iptables -I {rule}")
    yield
    site.guarded.run(f"iptables -D {rule}")


@contextlib.contextmanager
def nearly_full_disk(site):
    with site.guarded.full_disk(free_mb=1024):
        yield


@contextlib.contextmanager
def read_only_snapshot_directory(site):
    for host in site.hosts:
        host.run(f"mount --bind -o ro {_SNAPSHOTS} {_SNAPSHOTS}")
    yield
    for host in site.hosts:
        host.run(f"umount {_SNAPSHOTS}")


@contextlib.contextmanager
def volume_without_backups(site):
    volume = _volume(site, "uploads")
    _fill(site, volume, 5)
    yield
    _volume(site, "uploads", f'id = "{volume["ID"]}"\n{_YEARLY_BACKUP}')


@contextlib.contextmanager
def full_volume(site):
    volume = _volume(site, "small", f'capacity_max = "20MiB"\n{_YEARLY_BACKUP}')
    _fill(site, volume, 20)
    yield
    _fill(site, volume, 2)


@contextlib.contextmanager
def backup_repository(site):
    """Not a problem: configure a working repository, for `lost_repository_keys` to break."""
    with s3_server(host=GATEWAY) as site.s3:
        site.s3.client.create_bucket(Bucket="backups")
        site.nomadpy(
            f"cluster set volume_backups.repository=s3:{site.s3.endpoint}/backups volume_backups.password=drill-password "
            f"volume_backups.environment.AWS_ACCESS_KEY_ID={ACCESS_KEY} "
            f"volume_backups.environment.AWS_SECRET_ACCESS_KEY={SECRET_KEY}"
        )
        yield
        site.nomadpy("cluster unset -force volume_backups")


@contextlib.contextmanager
def lost_repository_keys(site, repository):
    s3 = site.s3
    names = [name for name in s3.keys("backups") if f"{repository}/keys/" in name]
    keys = {name: s3.get("backups", name) for name in names}
    for name in keys:
        s3.client.delete_object(Bucket="backups", Key=name)
    yield
    for name, content in keys.items():
        s3.put("backups", name, content)


@contextlib.contextmanager
def failed_volume_backups(site):
    volumes = ("invoices", "photos")
    for name in volumes:
        _volume(site, name)
        site.nomadpy(f"volume backup create {name}")
    with lost_repository_keys(site, "default"):
        for name in volumes:
            site.nomadpy(f"volume backup create {name}", fails=True)
        yield
    for name in volumes:
        site.nomadpy(f"volume backup create {name}")


@contextlib.contextmanager
def damaged_backup(site):
    """This uses the separate server, because a policy would back up the volume that must lack backups."""
    s3, address = site.s3, f"-address {MANUAL_CLUSTER}"
    bucket, variables = s3.new_bucket(), " ".join(map("=".join, s3.environment.items()))
    enable = f"{variables} nomadpy backup enable {address} -interval 2160h s3://{bucket}"
    wait(lambda: site.console.attempt(enable).returncode == 0, "the first backup")
    for key in s3.keys(bucket):
        s3.put(bucket, key, s3.get(bucket, key)[:-1])
    site.console.run(f"nomadpy backup test -detach {address}")
    yield
    site.console.run(f"nomadpy backup run {address} && nomadpy backup test {address}")


@contextlib.contextmanager
def failed_image_backup(site):
    def push(name):
        site.console.run(f"touch {name} && tar c {name} | docker import - {name}")
        site.nomadpy(f"image push {name}")

    push("first")
    wait(lambda: any(image["BackupTime"] for image in site.get("/v1/images")), "an image backup")
    with lost_repository_keys(site, "default.images"):
        push("second")
        yield


@contextlib.contextmanager
def expiring_ingress_certificate(site):
    def upload(prefix=""):
        site.console.run(
            f"{prefix} openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90"
            " -subj /CN=shop -addext subjectAltName=DNS:shop.example -keyout shop.key -out shop.pem"
        )
        site.nomadpy("ingress certificate upload shop ../shop.pem ../shop.key")

    clock, prefix = _adjustable_clock(site.console)
    clock.bump(-89 * 86_400)
    upload(prefix)
    _serve(site, "shop", setting='certificate = "shop"')
    yield
    upload()


@contextlib.contextmanager
def failing_route(site):
    _serve(site, "api", status="500 Error")
    request = f"busybox wget -qO- --header 'Host: api.example' http://{site.console.address}/"
    site.console.run(f"for _ in $(seq 3600); do {request}; sleep 0.5; done >/dev/null 2>&1 &")
    yield
    _serve(site, "api")


@contextlib.contextmanager
def unreachable_receiver(site):
    site.nomadpy("alerts channel add -type heartbeat watchdog http://127.0.0.1:9099/")
    yield
    for host in site.hosts:
        host.run("mkdir www && touch www/index.html && busybox httpd -p 127.0.0.1:9099 -h www")
