"""Convert between other orchestrators' files and job files. Pure: the CLI does all I/O.

files -> source.py (fields that track reads) -> a format in registry.py -> model.py -> jobs/ -> HCL

Any field that the format does not read is listed in the report (report.py).
"""
