"""The build context of the database image."""
