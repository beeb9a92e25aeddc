"""Find the parts of a valid job that will not work here. Pure.

A finding is one line: its place in the job, what is wrong, and the fix, as in `group "g": task "t": driver "java" is ...`.
The command line turns the place and the first quoted text after it into a line number (cli/files/job_lines.py).
"""
