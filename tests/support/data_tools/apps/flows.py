"""A Prefect flow."""

from prefect import flow
from work import work


@flow
def report(case: str):
    work(case)
