"""The cluster's list of problems, and notifications about them.

The leader (monitor.py) runs pure checks (*_checks.py), turns their lasting results into stored alerts (tracker.py), queues a
message per incident and channel (notices.py), and delivers it (notifier.py).
"""
