"""The cluster's hosts: Raft peers, nodes and their liveness, certificates, snapshots and the operator's API."""
