"""Steps of the checklists in CONTRIBUTING.md that no other test would miss."""

import re

import msgspec

from nomadpy.jobspec.hcl.schema import BLOCKS
from nomadpy.models.cluster.alerts import KINDS
from nomadpy.models.jobs.job import Job
from tests.fields.inventory import job_blocks
from tests.support.docs.doc_blocks import ROOT

JOB_FIELD_COUNT = 582
NOT_IN_JOB_FILES = {
    "Job.done_indexes",
    "Job.manual_change",
    "Job.run_inputs",
    "Job.traefik_default_rule",
    "Job.traefik_tags_version",
    "Multiregion.rollout",
    "Multiregion.taken_over",
    "ScalingPolicy.file_count",
    "Service.namespace",
    "TaskCSIPluginConfig.ignored",
    "TaskGroup.inputs_version",
    "Workers.parent_index",
}


def test_every_job_field_is_in_the_hcl_schema():
    missing = {
        f"{struct.__name__}.{field.name}"
        for block, struct in job_blocks("Job", Job)
        for field in msgspec.structs.fields(struct)
        if not re.search(rf"^ *\S+ \+?{field.encode_name} ", BLOCKS[block], re.MULTILINE)
    }
    assert missing == NOT_IN_JOB_FILES


def test_no_job_field_is_added_without_a_decision_on_its_log_format():
    structs = {struct for _, struct in job_blocks("Job", Job)}
    assert sum(len(struct.__struct_fields__) for struct in structs) == JOB_FIELD_COUNT, (
        "Older servers drop a new field. Reject it in job admission until the log format has it (nomadpy/fsm/formats.py), then update JOB_FIELD_COUNT."
    )


def test_the_alert_reference_lists_every_kind():
    page = (ROOT / "docs/reference/alerts.md").read_text()
    table = page.partition("## What raises an alert")[2].partition("\n## ")[0]
    assert set(re.findall(r"^\| `([a-z-]+)` \|", table, re.MULTILINE)) == set(KINDS)
