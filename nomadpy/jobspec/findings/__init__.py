"""Find the parts of a valid job that will not work on nomadpy. Pure.

A finding is one line that gives the location in the job, the problem, and the fix, as in
`group "g": task "t": driver "java" is ...`. The CLI uses the location and the first quoted string after it to find
the line number (local/job_lines.py).
"""
