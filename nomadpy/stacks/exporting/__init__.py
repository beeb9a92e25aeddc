"""Export a stack's data in a form that plain Docker Compose starts from."""
