"""MapReduce with the Hadoop streaming contract: input splits, attempt scheduling, the worker job and the worker program."""
