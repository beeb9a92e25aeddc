"""A second client inside the guest, in a network namespace behind a NAT router, and a job that runs on both."""

NAT_ADDRESS = "192.168.71.2"
DATA = "-data-dir /var/lib/remote"
REMOTE = "nsenter --net=/run/netns/remote nomadpy"

# The guest has no route to the client's network, so only the client can open the tunnel.
BEHIND_NAT = f"""
ip netns add router; ip netns add remote
ip link add uplink type veth peer name outside netns router
ip address add 192.168.71.1/24 dev uplink; ip link set uplink up
ip -n router link add inside type veth peer name eth0 netns remote
ip -n router address add {NAT_ADDRESS}/24 dev outside; ip -n router link set outside up
ip -n router address add 192.168.72.1/24 dev inside; ip -n router link set inside up
ip -n router route add default via 192.168.71.1
ip netns exec router sysctl -qw net.ipv4.ip_forward=1
ip netns exec router iptables -t nat -A POSTROUTING -o outside -j MASQUERADE --random
ip -n remote address add 192.168.72.2/24 dev eth0; ip -n remote link set eth0 up; ip -n remote link set lo up
ip -n remote route add default via 192.168.72.1
mkdir -p /var/lib/remote/config
printf 'client {{\\n cluster_network {{\\n key_rotation = "90s"\\n }}\\n}}\\n' > /var/lib/remote/config/own.hcl
"""
STOP_REMOTE = (
    "pid=$(cat /var/lib/remote/agent.lock); kill $pid; while [ -e /proc/$pid ]; do sleep 1; done"
)

_ECHO = (
    "import socket; s = socket.create_server(('', 7000)); "
    "[(c.sendall(a[0].encode()), c.close()) for c, a in iter(s.accept, None)]"
)
_GROUP = """
  group "NODE" {
    constraint {
      attribute = "${node.unique.name}"
      value     = "NODE"
    }
    network { mode = "bridge" }
    task "echo" {
      driver = "raw_exec"
      config {
        command = "/usr/bin/python3"
        args    = ["-c", "ECHO"]
      }
      resources {
        cpu    = 20
        memory = 64
      }
    }
  }
""".replace("ECHO", _ECHO)
JOB = f'job "echo" {{{_GROUP.replace("NODE", "guest")}{_GROUP.replace("NODE", "remote")}}}'
"""Each task answers with the caller's address."""


def connect_command(alloc_id, address):
    """The command that connects from an allocation's network to the task at an address."""
    inside = f"nsenter --net=/run/nomadpy/network/{alloc_id}/netns"
    return f"{inside} curl -s -m 5 telnet://{address}:7000"
