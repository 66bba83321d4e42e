# All of it is in .ci/run, so that it is the same everywhere.
name: ci
on: [push, pull_request]
jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: dtolnay/rust-toolchain@stable
        with: {components: "clippy, rustfmt"}
      - uses: actions/setup-go@v5
        with: {go-version: "1.26"}
      - uses: mamba-org/setup-micromamba@v2
        with: {init-shell: none}
      - run: sudo --preserve-env=PATH,HOME .ci/run
