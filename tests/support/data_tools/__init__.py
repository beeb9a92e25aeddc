"""Run the Nomad integrations of Airflow, Prefect, Dagster and JupyterHub, and replay their requests."""
