"""The state of the cluster network, and the tables that proxies and DNS servers get."""
