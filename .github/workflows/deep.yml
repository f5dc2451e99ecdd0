name: Deep tests
on:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        label: [deep, analysis]
    container:
      image: debian:12
      # The tests create namespaces and loop devices. --init reaps the processes that they kill.
      options: --privileged --init --volume /dev:/dev
    steps:
      # Without git, the action would download an archive. The upgrade tests need the history.
      - run: apt-get update && apt-get install -y ca-certificates git
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - run: git config --global --add safe.directory "$PWD" && sh tests/run.sh --${{ matrix.label }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ matrix.label }}
          path: |
            build/*/test-logs
            build/failed-tests
