name: Tools
description: Provides the programs that the scripts in .ci expect, in a Debian container with Rust.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v5
      with:
        go-version: stable
        cache: false
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: 25
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    # The checkout belongs to the runner's user, and the container runs as root.
    - run: git config --system --add safe.directory '*'
      shell: bash
