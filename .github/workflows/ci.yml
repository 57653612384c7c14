# SPDX-License-Identifier: Apache-2.0
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    # .ci/run needs root on Debian, and installs Go and the test tools itself. The tests
    # create namespaces, mounts and cgroups, and the simulator keeps its disks in /dev/shm.
    container:
      image: debian:12
      options: --init --privileged --cgroupns host --shm-size 8g
    steps:
      - name: Install git
        run: |
          apt-get update -qq
          apt-get install -y -qq ca-certificates git
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade test builds an earlier commit
          persist-credentials: false
      - run: .ci/run all
