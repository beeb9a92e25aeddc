"""Status.*: the responding server's view of the cluster."""

from nomadpy.rpc.authorization import open_to_all
from nomadpy.rpc.method import read

LEADER = read("Status.Leader", where="any", authorize=open_to_all)
PEERS = read("Status.Peers", where="any", authorize=open_to_all)
SERVERS = read("Status.Servers", where="any", authorize=open_to_all)
MEMBERS = read("Status.Members", "node:read", where="any")
REGIONS = read("Status.Regions", where="any", authorize=open_to_all)
