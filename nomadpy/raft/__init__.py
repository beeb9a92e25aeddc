"""Raft log replication: PySyncObj's consensus core with our own journal, snapshots, transport and safety rules."""

import _socket
import socket

from nomadpy.raft.config import PeerSpec, RaftConfig, StateMachine
from nomadpy.raft.node import RaftNode
from nomadpy.raft.storage.file_operations import Files, RealFiles

__all__ = ["Files", "PeerSpec", "RaftConfig", "RaftNode", "RealFiles", "StateMachine"]

# Importing PySyncObj replaces this function, on every system, by one that works on Windows only. psutil needs it.
socket.inet_ntop = _socket.inet_ntop
