"""Every field of the job, volume and agent specifications has a test of its effect, or a warning."""
