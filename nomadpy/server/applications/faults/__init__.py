"""The servers' side of fault injection. The agents' side is in nomadpy/faults/control/."""
