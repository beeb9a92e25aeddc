"""The MapReduce worker program.

These modules are embedded in the job and run in any image with Python 3.9 or later, so they use only the standard library and
relative imports.
"""
