"""Jobs, from their admission through scheduling and deployment to their results."""
