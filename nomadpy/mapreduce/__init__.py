"""MapReduce with the Hadoop streaming contract: the coordinator, its schedule, and the workers."""
