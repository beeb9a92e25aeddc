"""A Dagster job."""

from dagster import in_process_executor, job, op
from work import work


@op(config_schema=str)
def step(context):
    work(context.op_config)


@job(executor_def=in_process_executor)
def report():
    step()
