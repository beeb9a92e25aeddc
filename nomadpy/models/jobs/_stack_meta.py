"""The job metadata that marks the members of a stack."""

STACK_KEY = "nomadpy_stack"
"""In the meta of a job: the name of its stack."""
JOB_FILE_KEY = "nomadpy_job_file"
"""In the meta of a job that was not imported, whose variables therefore belong to the user."""
