"""The firewall check agrees with the kernel: real rules are loaded into a network namespace, and a connection is tried."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.real_time

# The server side is the new namespace; the client side is nested in it.
PROBE = """
import socket, subprocess, sys
from nomadpy.config.interfaces import host_network
from nomadpy.config.load import load
from nomadpy.doctor import firewall_commands
from nomadpy.doctor.firewall import check_firewall

# The suggested command must not append to this machine's configuration.
firewall_commands.NFTABLES_FILES = ()

def shell(line):
    subprocess.run(line, shell=True, check=True)

def reachable():
    connect = "import socket; socket.create_connection(('10.77.0.1', 4647), 1)"
    command = ["nsenter", "-n", "-t", str(peer.pid), sys.executable, "-S", "-c", connect]
    return subprocess.run(command, capture_output=True).returncode == 0

def check():
    return check_firewall(host_network(load([], {"server": True, "data_dir": "/nonexistent"})))

peer = subprocess.Popen(["unshare", "-n", "sh", "-c", "echo; read x"], stdin=-1, stdout=-1)
peer.stdout.readline()
shell(f"ip link add eth0 type veth peer name eth0 netns {peer.pid}")
shell("ip addr add 10.77.0.1/24 dev eth0; ip link set eth0 up")
shell(f"nsenter -n -t {peer.pid} sh -c 'ip addr add 10.77.0.2/24 dev eth0; ip link set eth0 up'")
shell(sys.argv[1])
server = socket.create_server(("", 4647))
finding = check()
print(finding.status, reachable())
if "`" in finding.fix:
    shell(finding.fix.split("`")[1])
    print(check().status, reachable())
"""

DROP = "iptables -P INPUT DROP; iptables -A INPUT -i lo -j ACCEPT; "
TABLE = "nft add table inet filter; nft 'add chain inet filter input { type filter hook input priority 0; policy %s; }'; "
RULE = "nft 'add rule inet filter input %s'; "
NFT_DROP = TABLE % "drop" + RULE % 'iif "lo" accept' + RULE % "tcp dport { 22, 80 } accept"
DENY = "iptables -A INPUT -p tcp --dport 4647 -j DROP"
OPEN, BLOCKED_THEN_FIXED = "ok True", "warn False ok True"


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ("iptables -P FORWARD DROP", OPEN),
        (DROP + "iptables -A OUTPUT -p tcp --dport 4647 -j ACCEPT", BLOCKED_THEN_FIXED),
        (DROP + "iptables -A INPUT -p tcp -m multiport --dports 22,4646:4648 -j ACCEPT", OPEN),
        (DROP + "iptables -A INPUT -s 10.77.0.0/24 -j ACCEPT", OPEN),
        ("iptables -A INPUT -j REJECT", BLOCKED_THEN_FIXED),
        (DROP + "iptables -A INPUT -i docker0 -j ACCEPT", BLOCKED_THEN_FIXED),
        (NFT_DROP.replace("inet filter", "ip site"), BLOCKED_THEN_FIXED),
        (NFT_DROP, BLOCKED_THEN_FIXED),
        (NFT_DROP + RULE % "tcp dport 4646-4648 counter accept", OPEN),
        (NFT_DROP + RULE % "ip saddr 10.77.0.0/24 accept", OPEN),
        (TABLE % "accept" + RULE % "reject", BLOCKED_THEN_FIXED),
        (DENY, "warn False"),
        ("iptables -A INPUT -s 10.77.0.2 -p tcp --dport 4647 -j ACCEPT; " + DENY, OPEN),
        ("iptables -A INPUT -s 192.0.2.9 -p tcp --dport 4647 -j DROP", OPEN),
        (TABLE % "accept" + RULE % "tcp dport { 25, 4647 } counter drop", "warn False"),
        (TABLE % "accept" + RULE % "udp dport 4647 drop", OPEN),
    ],
)
def test_a_blocked_port_is_reported_and_the_suggested_command_opens_it(rules, expected):
    command = ["unshare", "-n", sys.executable, "-c", PROBE, rules]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert " ".join(done.stdout.split()) == expected, done.stderr
