"""Airflow DAGs for the provider's executor and for its operator."""

from airflow.providers.nomad.operators.task import NomadTaskOperator
from airflow.sdk import DAG, task
from work import work

TEMPLATE = """
job "operator" {
  type = "batch"
  group "work" {
    restart { attempts = 0 }
    reschedule { attempts = 0 }
    task "work" {
      driver = "docker"
      config { image = "my-airflow:1" }
    }
  }
}
"""

with DAG("executor"):
    resources = {"task_resources": {"MemoryMB": 1024}}
    task(work, executor_config=resources)("{{ dag_run.conf.argument }}")

with DAG("operator"):
    NomadTaskOperator(
        task_id="work",
        executor="LocalExecutor",
        template_content=TEMPLATE,
        args=["sh", "-c", "{{ dag_run.conf.argument }}"],
    )
