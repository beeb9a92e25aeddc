"""Copy a Docker Compose project's data into volumes, and export volumes as archives."""
