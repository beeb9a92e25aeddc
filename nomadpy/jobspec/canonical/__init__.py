"""Complete a job with its defaults and implicit constraints."""
