"""Generate job files, variables, and volumes from the intermediate representation."""
