"""The operator's view of the cluster: status, capacity, scheduler settings and server logs."""
