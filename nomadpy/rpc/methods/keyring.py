"""Keyring.*: root keys."""

from nomadpy.models import calls
from nomadpy.rpc.authorization import open_to_all
from nomadpy.rpc.method import read, write

JWKS = read("Keyring.JWKS", where="any", authorize=open_to_all)
DISCOVERY = read("Keyring.GetConfig", where="any", authorize=open_to_all)
LIST = read("Keyring.List", "operator:keyring-read")

ROTATE = write("Keyring.Rotate", calls.Write, "operator:keyring-rotate")
DELETE = write("Keyring.Delete", calls.Write, "operator:keyring-delete")
