"""Turn the files of other orchestrators into job files, and back. Pure: the command line reads and writes.

files -> source.py (fields that record being read) -> a format of registry.py -> model.py -> jobs/ -> HCL
What no format has read is in the report (report.py).
"""
