"""The state of Mesos frameworks. The core declares their tables of frameworks and roles, because reservations bind its scheduler."""
