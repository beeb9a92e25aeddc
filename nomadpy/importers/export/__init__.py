"""Write jobs as the files of other orchestrators."""
