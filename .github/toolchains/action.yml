name: toolchains
description: Installs what .ci/run needs, apart from Rust.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v5
      with: {go-version: "1.27", cache: false}
    - uses: actions/setup-python@v5
      with: {python-version-file: .python-version}
    - uses: actions/setup-java@v4
      with: {distribution: temurin, java-version: "25"}
    - uses: stCarolas/setup-maven@v5
      with: {maven-version: 3.10.3}
    - uses: actions/setup-node@v4
      with: {node-version: "26"}
    - uses: mamba-org/setup-micromamba@v2
      with: {init-shell: none}
