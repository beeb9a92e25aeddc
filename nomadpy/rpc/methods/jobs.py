"""Job.*: jobs and their versions."""

from nomadpy.models import calls
from nomadpy.models.cluster.regions import CheckedCopy
from nomadpy.rpc.authorization import (
    in_listed_namespaces,
    of_deregistered_job,
    of_job,
    of_job_runs,
    of_named_job,
    of_registered_job,
)
from nomadpy.rpc.method import Method, read, write

LIST = read("Job.List", "namespace:list-jobs", authorize=in_listed_namespaces)
GET = read("Job.Get", "namespace:read-job", authorize=of_named_job)
STATUSES = read("Job.Statuses", "namespace:read-job", authorize=in_listed_namespaces)
OVERVIEW = read("Job.Overview", "namespace:list-jobs", authorize=in_listed_namespaces)
HEALTH = read("Job.Health", "namespace:read-job", authorize=of_named_job)
SUMMARY = read("Job.Summary", "namespace:read-job", authorize=of_named_job)
ALLOCATIONS = read("Job.Allocations", "namespace:read-job", authorize=of_named_job)
EVALUATIONS = read("Job.Evaluations", "namespace:read-job", authorize=of_named_job)
DEPLOYMENTS = read("Job.Deployments", "namespace:read-job", authorize=of_named_job)
LATEST_DEPLOYMENT = read("Job.LatestDeployment", "namespace:read-job", authorize=of_named_job)
ROLLBACK_PLAN = read("Job.RollbackPlan", "namespace:read-job", authorize=of_named_job)
VERSIONS = read("Job.Versions", "namespace:read-job", authorize=of_named_job)
SUBMISSION = read("Job.Submission", "namespace:read-job", authorize=of_named_job)
SCALE_STATUS = read(
    "Job.ScaleStatus", "namespace:read-job", "namespace:read-job-scaling", authorize=of_named_job
)
SERVICES = read("Job.Services", "namespace:read-job", authorize=of_named_job)
ACTIONS = read("Job.Actions", "namespace:read-job", authorize=of_named_job)
EXPLAIN = read("Job.Explain", "namespace:read-job", authorize=of_named_job)
GRAPH = read("Job.Graph", "namespace:read-job", authorize=in_listed_namespaces)

REGISTER = write(
    "Job.Register",
    calls.JobWrite,
    "namespace:submit-job",
    "namespace:register-job",
    authorize=of_registered_job,
)
CHECK_COPY = Method(
    name="Job.CheckCopy",
    request=calls.JobWrite,
    reply=CheckedCopy,
    where="leader",
    needs=REGISTER.needs,
    authorize=of_registered_job,
)
PLAN = write(
    "Job.Plan", calls.JobWrite, "namespace:submit-job", "namespace:plan-job", authorize=of_job
)
EXPLAIN_CHANGE = write(
    "Job.ExplainChange",
    calls.JobWrite,
    "namespace:submit-job",
    "namespace:plan-job",
    authorize=of_job,
)
VALIDATE = write("Job.Validate", calls.JobWrite, "namespace:read-job", authorize=of_job)
DEREGISTER = write(
    "Job.Deregister",
    calls.JobDeregister,
    "namespace:submit-job",
    "namespace:deregister-job",
    authorize=of_deregistered_job,
)
EVALUATE = write(
    "Job.Evaluate",
    calls.JobEvaluate,
    "namespace:submit-job",
    "namespace:evaluate-job",
    authorize=of_named_job,
)
SCALE = write(
    "Job.Scale",
    calls.JobScale,
    "namespace:submit-job",
    "namespace:scale-job",
    authorize=of_named_job,
)
ROLLBACK = write(
    "Job.Rollback",
    calls.JobRollback,
    "namespace:submit-job",
    "namespace:revert-job",
    authorize=of_named_job,
)
REVERT = write(
    "Job.Revert",
    calls.JobRevert,
    "namespace:submit-job",
    "namespace:revert-job",
    authorize=of_named_job,
)
STABILITY = write(
    "Job.Stability",
    calls.JobStability,
    "namespace:submit-job",
    "namespace:stable-job",
    authorize=of_named_job,
)
TAG = write(
    "Job.Tag",
    calls.JobTag,
    "namespace:submit-job",
    "namespace:tag-job-version",
    authorize=of_named_job,
)
DISPATCH = write("Job.Dispatch", calls.JobDispatch, "namespace:dispatch-job", authorize=of_job_runs)
PERIODIC_FORCE = write(
    "Periodic.Force",
    calls.Write,
    "namespace:dispatch-job",
    "namespace:submit-job",
    "namespace:force-periodic-job",
    authorize=of_job_runs,
)
