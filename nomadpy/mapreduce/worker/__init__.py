"""The program of a MapReduce worker.

These modules travel in the job and run in any image with Python 3.9 or newer. So they import only the standard library
and, by relative names, each other.
"""
