"""Run a program as if the kernel lacked one address family."""


def without_sockets(family):
    """Return a Python script that runs its arguments under a seccomp filter. family: a name such as AF_INET6."""
    return f"""
import ctypes, errno, os, socket, sys
ALLOW, ERRNO, EQUAL, NO_NEW_PRIVS = 0x7FFF0000, 0x50000, 4, 3
lib = ctypes.CDLL("libseccomp.so.2")
lib.seccomp_init.restype = ctypes.c_void_p
context = ctypes.c_void_p(lib.seccomp_init(ALLOW))
family = (ctypes.c_uint64 * 3)(EQUAL << 32, socket.{family}, 0)
call = lib.seccomp_syscall_resolve_name(b"socket")
assert not lib.seccomp_attr_set(context, NO_NEW_PRIVS, os.getuid() != 0)
assert not lib.seccomp_rule_add_array(context, ERRNO | errno.EAFNOSUPPORT, call, 1, family)
assert not lib.seccomp_load(context)
os.execvp(sys.argv[1], sys.argv[1:])
"""
