"""Check that a job's images exist, and keep it on nodes that can run them."""

from collections.abc import Iterable

from nomadpy.models.jobs.job import Job
from nomadpy.server.kernel.extensions import AdmissionRule, Submission
from nomadpy.server.storage.images.platforms import with_platform_constraints
from nomadpy.server.storage.images.rules import image_errors


class ImageRule(AdmissionRule):
    """Applies to the images that the cluster stores."""

    def errors(self, job: Job, submission: Submission) -> Iterable[str]:
        """See AdmissionRule."""
        return image_errors(submission.snapshot, job)

    def complete(self, job: Job, submission: Submission) -> tuple[Job, list[str]]:
        """See AdmissionRule."""
        return with_platform_constraints(submission.snapshot, job)
