"""Let tasks through a host firewall that denies by default: ufw, firewalld, nftables or iptables.

A packet must pass every netfilter table, so an accept rule in a table of our own would have no effect. The exceptions go
into the operator's firewall instead. They match only task bridges and tunnels, and never change a configuration file.
"""
