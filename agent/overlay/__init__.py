"""The node's part of the cluster network: its bridge, tunnels and routes to other nodes."""
