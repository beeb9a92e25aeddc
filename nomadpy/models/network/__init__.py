"""The cluster network, network policy, ingress and its certificates."""
