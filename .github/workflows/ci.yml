# The gate is all in .ci/run, so that it is the same everywhere. The other jobs need what only GitHub's runners have.
name: ci
on:
  push:
  pull_request:
  schedule:
    - cron: "0 5 * * 1" # advisories appear without a commit
permissions:
  contents: read
jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0} # the chart tests upgrade from the released charts
      - uses: dtolnay/rust-toolchain@1.100.1
        with: {components: "clippy, rustfmt"}
      - uses: ./.github/toolchains
      - run: sudo --preserve-env=HOME env "PATH=$PATH" .ci/run --all

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: dtolnay/rust-toolchain@1.100.1
      - uses: taiki-e/install-action@v2
        with: {tool: cargo-deny}
      - run: cargo deny check advisories

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - uses: dtolnay/rust-toolchain@1.100.1
      - run: cargo build --locked
      - run: "cargo test --locked --package undb --test integration -- cli:: dev:: import::"
