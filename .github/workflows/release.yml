name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container: rust:bookworm
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # ./dist dates the packages by the last commit.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup toolchain install --no-self-update
      - name: Check that the tag matches the version
        run: |
          id=$(cargo pkgid --package icefield)
          version=${id##*[#@]}
          if [[ $GITHUB_REF_NAME != "v$version" ]]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has version $version"
            exit 1
          fi
      - run: ./dist
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/packages
          if-no-files-found: error

  acceptance:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:bookworm
      options: --privileged --init --cgroupns=host --shm-size=2g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@v5
        with:
          name: ubuntu-24.04
          path: /tmp/release
      - run: |
          export ICEFIELD_TEST_PROGRAM="/tmp/release/icefield-${GITHUB_REF_NAME#v}-x86_64-linux"
          ./test platforms --ignore-default-filter -E 'package(icefield-acceptance)'

  macos:
    uses: ./.github/workflows/macos.yml

  # A separate job, so that no build script runs with a token that can write.
  publish:
    needs: [test, build, acceptance, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
      # To sign with Sigstore.
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          path: builds
      - name: Check and merge the builds
        run: |
          mkdir release
          for build in builds/*; do
            (cd "$build" && sha256sum --check SHA256SUMS)
            cp "$build"/* release
          done
          sort --unique --key 2 builds/*/SHA256SUMS >release/SHA256SUMS
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: release/*
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes release/*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
