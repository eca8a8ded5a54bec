# The checks themselves are in .ci/run, so that they also run on your own machine.
name: CI

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "23 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    name: ${{ matrix.stage }}
    strategy:
      fail-fast: false
      matrix:
        # A change gets the gate. A nightly or manual run gets the full tier.
        stage: >-
          ${{ fromJSON((github.event_name == 'pull_request' || github.event_name == 'push')
          && '["gate"]'
          || '["check", "test", "plain", "long-others", "long-redis", "long-sql", "long-kubernetes", "long-compat",
          "long-routine", "long-portable", "modules", "torture", "containers"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the linter and the tests compare with released commits
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false # the stages build different things, but would share one cache entry
      - name: Remove the runner's MySQL, whose data would keep MariaDB from starting
        run: |
          sudo apt-get update -q
          sudo DEBIAN_FRONTEND=noninteractive apt-get purge -q -y '^mysql-(server|client)'
          sudo rm -rf /var/lib/mysql
      - name: Allow user namespaces, which some tests and the image builds need
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run ${{ matrix.stage }}

  vulncheck:
    # A new advisory should not fail an unrelated change.
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true # the standard library is checked too
      - run: make vulncheck

  portable:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: macOS
            runner: macos-latest
            unix-packages: ./filebackend ./internal/command/...
          - name: Linux on arm64
            runner: ubuntu-24.04-arm
            unix-packages: ./filebackend ./internal/command/...
          - name: Windows
            runner: windows-latest
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
      - run: go run ./examples/longjob
      - name: Run the short tests
        run: >-
          go test -short -count 1 . ./casbackend/... ./examples/longjob ./job ./membackend
          ./internal/clock ./internal/renewal ./internal/test/client ${{ matrix.unix-packages }}
