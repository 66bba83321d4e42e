# Runs the slow tests and the long form of every end-to-end case each night. .ci/cases.txt lists the cases.
name: long
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
permissions:
  contents: read
concurrency: long-${{ github.ref }}
jobs:
  cases:
    strategy:
      fail-fast: false
      matrix:
        part: [tests, local, chaos, kubernetes]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    env:
      PROGRESS: long-${{ matrix.part }}-${{ github.run_id }}
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0} # the upgrade cases build earlier releases
      - uses: dtolnay/rust-toolchain@1.100.1
      - uses: ./.github/toolchains
      - name: Free disk space for the large tables
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Resume an earlier attempt of this run
        uses: actions/cache/restore@v4
        with:
          path: ~/.cache/undb-passed
          key: ${{ env.PROGRESS }}-${{ github.run_attempt }}
          restore-keys: ${{ env.PROGRESS }}-
      - run: sudo --preserve-env=HOME env "PATH=$PATH" .ci/run --long ${{ matrix.part }}
        timeout-minutes: 340 # leaves time for the steps below
      - name: Save the progress
        if: failure()
        uses: actions/cache/save@v4
        with:
          path: ~/.cache/undb-passed
          key: ${{ env.PROGRESS }}-${{ github.run_attempt }}
      - name: Collect the logs
        if: failure()
        run: |
          sudo find /tmp -maxdepth 3 -type f -path '/tmp/undb-*' -regextype egrep -regex '.*\.(log|txt|toml|yaml|jsonl?)' -print0 |
            sudo tar --create --gzip --file logs.tar.gz --null --files-from -
      - uses: actions/upload-artifact@v4
        if: failure()
        with: {name: "logs-${{ matrix.part }}-${{ github.run_attempt }}", path: logs.tar.gz}
  # The everyday tests leave out openraft's validation of its own state, because it is slow in an unoptimised build.
  raft-validation:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: dtolnay/rust-toolchain@1.100.1
      - run: cargo test --config profile.dev.package.validit.debug-assertions=true -p undb-raft -p undb-store -p undb-server
