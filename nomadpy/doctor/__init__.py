"""The checks behind `nomadpy doctor`. They inspect a host, its configuration and its cluster, and change nothing."""
