name: Set up
description: Installs the toolchain, and the package managers that ./test uses, in a rust:bookworm container.

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        # The checkout belongs to the runner's user, and the tests run as root.
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends npm python3 python3-pip
        rustup toolchain install --no-self-update
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - uses: Swatinem/rust-cache@v2
