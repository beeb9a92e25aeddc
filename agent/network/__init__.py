"""Allocation networking: namespaces, CNI plugins, firewall rules and name resolution."""
