"""Read the files that users name: jobs and specifications."""
