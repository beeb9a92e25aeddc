"""Turn the user's files into a stack's jobs and images."""
