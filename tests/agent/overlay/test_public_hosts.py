"""Between hosts with public addresses, the ingress reaches a host's dynamic ports only through the tunnel."""

import contextlib
import http.client
import re
import subprocess

import pytest

from tests.support.docker_daemon import IMAGE, PrivateDocker, import_image
from tests.support.lan_hosts import LanHost, lan
from tests.support.network_namespaces import entered, ip
from tests.support.real_cluster import contained, group, job, on_node, shell
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SIZE = 300_000
PAGE = f"mkdir -p $NOMAD_TASK_DIR/www; cd $NOMAD_TASK_DIR/www; busybox head -c {SIZE} /dev/zero > index.html"
DENY_BY_DEFAULT = """
table inet operator {
    counter outside {}
    chain count {
        type filter hook prerouting priority raw - 10
        iifname eth0 tcp dport 20000-32000 counter name outside
    }
    chain input {
        type filter hook input priority filter; policy drop
        ct state established,related accept
        iifname lo accept
        meta l4proto { tcp, udp } th dport 4646-4651 accept
    }
    chain forward {
        type filter hook forward priority filter; policy drop
        ct state established,related accept
    }
}
"""


class PublicHost(LanHost):
    prefix = "203.0.113"


def page_size(host, name):
    connection = http.client.HTTPConnection(host.address, timeout=3)
    with contextlib.closing(connection), contextlib.suppress(OSError):
        connection.request("GET", "/", headers={"Host": f"{name}.test"})
        return len(connection.getresponse().read())
    return 0


def test_the_ingress_reaches_a_process_and_a_container_through_the_tunnel():
    with lan() as add_host, contextlib.ExitStack() as stack:
        ip("address", "add", f"{PublicHost.prefix}.1/24", "dev", "lan")
        front, back = add_host("h1", 11, PublicHost), add_host("h2", 12, PublicHost)
        docker = PrivateDocker()
        stack.callback(docker.remove)
        with entered(back.namespace):
            docker.start()
            subprocess.run(["nft", "-f", "-"], input=DENY_BY_DEFAULT, text=True, check=True)
        import_image(docker.socket)
        back.configure(f'plugin "docker" {{\n config {{ endpoint = "{docker.endpoint}" }}\n}}\n')
        front.init("-raw-exec")
        front.cli("network", "enable", "-allow-unencrypted")
        back.join(front, "-node", "h2", "-raw-exec")
        script = f"{PAGE}; exec busybox httpd -f -p $NOMAD_PORT_http"
        tasks = {"process": shell(script), "container": contained(IMAGE, script)}
        tasks["container"]["Config"]["ports"] = ["http"]
        for name, task in tasks.items():
            ingress = {"HostNames": [f"{name}.test"], "Redirect": False}
            fields = {
                "Networks": [{"Mode": "host", "DynamicPorts": [{"Label": "http"}]}],
                "Services": [{"Name": name, "PortLabel": "http", "Ingress": ingress}],
            }
            spec = job(name, group(task, **fields), Constraints=[on_node("h2")])
            front.api().put("/v1/jobs", {"Job": spec})
        wait(lambda: all(page_size(front, name) == SIZE for name in tasks), "both pages")
        with entered(back.namespace):
            counter = subprocess.check_output(["nft", "list", "counters"], text=True)
        assert re.search(r"counter outside {\s+packets (\d+)", counter)[1] == "0"
