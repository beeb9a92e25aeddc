"""The state of moves, backups and replicas of host volumes. The core declares the volumes, because its scheduler reads them."""
