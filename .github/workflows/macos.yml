name: macOS client

on:
  workflow_call:

permissions:
  contents: read

jobs:
  client:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install --no-self-update
      - run: cargo build --locked --release --package icefield --no-default-features
        env:
          RUSTFLAGS: -D warnings -C strip=symbols
      - name: Evaluate and compile an example
        run: |
          target/release/icefield check examples/hello
          target/release/icefield compile examples/jobs --target systemd --out "$RUNNER_TEMP/units"
      - name: Package
        run: |
          version=$(target/release/icefield --version | cut -d ' ' -f 2)
          mkdir target/packages
          cd target/packages
          cp ../release/icefield "icefield-$version-aarch64-darwin"
          shasum -a 256 icefield-* >SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: target/packages
          if-no-files-found: error
