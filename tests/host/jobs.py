"""Job files for the guest. Each group has one shell task, and is named after its driver unless stated otherwise."""

import json

DRIVERS = ("docker", "exec", "raw_exec")
IMAGE = "box:1"
MAPPED_PORTS = dict(zip(DRIVERS, (9081, 9082, 9083), strict=True))
PROXY_PORTS = dict(zip(DRIVERS, (8081, 8082, 8083), strict=True))
SHARES = {"docker-100": 100, "docker-400": 400, "exec-400": 400, "raw_exec-100": 100}

_NO_RETRIES = """
    restart {
      attempts = 0
    }
    reschedule {
      attempts = 0
    }"""


def _group(name, script, *, cpu="cpu = 50", memory_mb=32, extra="", task_extra=""):
    driver = name.partition("-")[0]
    image = f'image = "{IMAGE}"' if driver == "docker" else ""
    return f"""
  group "{name}" {{{extra}
    task "t" {{
      driver       = "{driver}"
      kill_timeout = "25s"{task_extra}
      config {{
        {image}
        command = "/bin/sh"
        args    = ["-c", {json.dumps(f"cd $NOMAD_ALLOC_DIR/data; {script}")}]
      }}
      resources {{
        {cpu}
        memory = {memory_mb}
      }}
    }}
  }}"""


def _job(name, kind, groups):
    return f'job "{name}" {{\n  type = "{kind}"{"".join(groups)}\n}}\n'


def writer(driver):
    """Appends to two files in turn, on the volume that is named after its driver."""
    path = "$NOMAD_TASK_DIR/../v" if driver == "raw_exec" else "/v"
    script = f"cd {path}; trap exit TERM INT; while :; do echo >>a; echo >>z; sleep 0.01; done"
    volume = f'\nvolume "v" {{\ntype = "host"\nsource = "{driver}"\n}}'
    destination = "v" if driver == "raw_exec" else "/v"
    mount = f'\nvolume_mount {{\nvolume = "v"\ndestination = "{destination}"\n}}'
    return _job(
        f"writer-{driver}", "service", [_group(driver, script, extra=volume, task_extra=mount)]
    )


def resizable(memory_mb):
    """An idle task of each driver that can be resized in place."""
    cpu = 'cpu = 50\nresize = "in-place"'
    script = "trap exit TERM INT; while :; do sleep 5 & wait; done"
    groups = [_group(driver, script, cpu=cpu, memory_mb=memory_mb) for driver in DRIVERS[:2]]
    return _job("resizable", "service", groups)


def web():
    """An HTTP server on the bridge that serves its driver's name."""

    def group(driver):
        network = f"""
    network {{
      mode = "bridge"
      port "http" {{
        static = {MAPPED_PORTS[driver]}
        to     = 8000
      }}
    }}
    service {{
      name = "{driver.replace("_", "-")}"
      port = "http"
      proxy {{
        port = {PROXY_PORTS[driver]}
      }}
    }}"""
        script = (
            f"echo {driver} > index.html; trap 'exit 0' TERM INT; busybox httpd -f -p 8000 & wait"
        )
        return _group(driver, script, extra=network)

    return _job("web", "service", map(group, DRIVERS))


def work(name, drivers=DRIVERS):
    """Batch work that finishes when the FIFO `go` is written to, and also exits 0 on SIGTERM. It logs to `life`."""
    script = (
        "echo hush > $NOMAD_SECRETS_DIR/key; [ -p go ] || mkfifo go; "
        "trap 'read key < $NOMAD_SECRETS_DIR/key; echo term-$key >> life; exit 0' TERM; "
        "(read line < go) & echo start >> life; wait; echo finished >> life"
    )
    return _job(name, "batch", (_group(driver, script, extra=_NO_RETRIES) for driver in drivers))


def oom():
    """Tasks that allocate 150 MB with a limit of 32."""
    script = "exec busybox dd if=/dev/zero of=/dev/null bs=150M count=1"
    names = ("docker-1", "docker-2", "docker-3", "exec")
    return _job("oom", "batch", (_group(name, script, extra=_NO_RETRIES) for name in names))


def spin():
    """Busy loops with the weights in SHARES. They start when the FIFO `go` is written to."""
    script = "trap 'exit 0' TERM INT; mkfifo go; read line < go; while :; do :; done"
    groups = (_group(name, script, cpu=f"cpu = {cpu}") for name, cpu in SHARES.items())
    return _job("spin", "service", groups)


def cores():
    """A task that reserves one core."""
    return _job("cores", "service", [_group("raw_exec", "exec sleep 9999", cpu="cores = 1")])


def snoop(paths):
    """An exec task that logs which of `paths` it can read."""
    script = f"for f in {' '.join(paths)}; do if cat $f > /dev/null; then echo $f; fi; done > life"
    return _job("snoop", "batch", [_group("exec", script, extra=_NO_RETRIES)])
