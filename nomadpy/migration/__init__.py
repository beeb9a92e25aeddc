"""Copy objects from a running Nomad cluster to this one."""
