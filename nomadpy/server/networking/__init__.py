"""The cluster network, the nodes' proxies and DNS servers, and the ingress."""
