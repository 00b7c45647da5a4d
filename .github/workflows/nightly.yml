name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  platforms:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The tests need root on Debian 12, namespaces and cgroups, and an init process that reaps orphans.
    container:
      image: rust:bookworm
      options: --privileged --init --cgroupns=host --shm-size=2g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: ./test platforms

  macos:
    uses: ./.github/workflows/macos.yml

  nixos:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: cachix/install-nix-action@v31
      - run: ICEFIELD_NIXPKGS=$(nix eval --raw --inputs-from . nixpkgs#path) nix develop --command ./test nixpkgs
      - run: nix flake check --keep-going --print-build-logs

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install nightly --profile minimal --no-self-update
      - run: cargo +nightly install --locked cargo-fuzz@0.13.2
      # Each run continues from the corpus of the last successful one.
      - uses: actions/cache@v4
        with:
          path: fuzz/corpus
          key: fuzz-corpus-${{ github.run_id }}
          restore-keys: fuzz-corpus-
      - run: fuzz/run 240
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-artifacts
          path: fuzz/artifacts

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install --no-self-update
      - run: cargo install --locked cargo-deny --version '~0.19'
      - run: cargo deny --locked check advisories
