"""MapReduce with the contract of Hadoop streaming: splits, the schedule of attempts, the job of workers and their program."""
