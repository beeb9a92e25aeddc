"""A job's variables name its outside dependencies, and no credential is taken for one."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.chaos.outside_links import outside_dependencies
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.task import Task


def found(env, **config):
    job = Job(task_groups=[TaskGroup(tasks=[Task(env=env, config=config)])])
    return outside_dependencies(job, {"shop.example.org"})


@pytest.mark.parametrize(
    ("env", "addresses"),
    [
        ({"PAY": "https://Pay.example.com/v1?key=1"}, ["pay.example.com:443"]),
        ({"DB": "postgresql+psycopg://a.bc:12/3@x@db.example.com/shop"}, ["db.example.com:5432"]),
        ({"DB": "jdbc:mysql://[2001:db8::1]:3307/shop"}, ["[2001:db8::1]:3307"]),
        ({"SMTP_HOST": "mail.example.com", "SMTP_PORT": "587"}, ["mail.example.com:587"]),
        ({"SMTP_HOST": "192.0.2.1"}, ["192.0.2.1"]),
        ({"KAFKA_BROKERS": "a.example:9092, b.example:9092"}, ["a.example:9092", "b.example:9092"]),
        ({"SITE_URL": "https://shop.example.org", "CACHE": "redis://cache:6379"}, []),
        ({"HOST": "0.0.0.0", "API": "http://127.0.0.1:80 http://a.default.virtual.nomad"}, []),
        ({"PASSWORD": "secret.word:1234", "BUCKET": "s3://my.bucket/x"}, []),
    ],
)
def test_variables_name_outside_dependencies(env, addresses):
    assert found(env) == addresses


def test_commands_and_extra_hosts_name_them_too():
    hosts = ["pay:192.0.2.1", "mail=192.0.2.2"]
    assert found({}, args=["--pay=http://pay:81"], extra_hosts=hosts) == ["mail", "pay:81"]


@given(st.text("ab.:/@#?1", max_size=20))
def test_no_part_of_a_password_is_listed(password):
    assert found({"DB_URL": f"redis://user:{password}@db.example"}) == ["db.example:6379"]
