# This only prepares a machine. Add checks to .ci/run, so that they also run locally.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # ./run installs Debian packages, some of which Ubuntu lacks or the runner's own Docker conflicts with.
      image: debian:12
      # The tests create network namespaces, cgroups and mounts, and start their own Docker daemon.
      options: --privileged --init --shm-size=1g
      # That daemon cannot keep its images on the container's overlay file system.
      volumes:
        - /tmp
        - /var/tmp
    steps:
      - name: Install Git and Python
        run: |
          apt-get update
          apt-get install -y --no-install-recommends ca-certificates curl git python3 python3-venv xz-utils
      - uses: actions/checkout@v5
        with:
          # The upgrade tests run earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Let root use the checkout
        run: chown -R root:root .
      - name: Install micromamba, which provides other Python versions
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install the project's Python
        run: |
          version=$(cat .python-version)
          micromamba create -y -q -p /opt/python -c conda-forge "python=$version"
          ln -s "/opt/python/bin/python$version" /usr/local/bin/
      - name: Run the checks
        run: .ci/run
        env:
          NOMADPY_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
