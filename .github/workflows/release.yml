# Builds the program and its packages for each platform, and attaches them to a draft of a release. It has never run.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15-intel, macos-15]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - name: Build for Linux
        if: runner.os == 'Linux'
        run: |
          sudo apt-get update && sudo apt-get install --yes musl-tools
          rustup update stable && rustup component add llvm-tools
          rustup target add "$(uname -m)-unknown-linux-musl"
          deploy/package wheel npm
      - name: Build for macOS
        if: runner.os == 'macOS'
        env:
          MACOSX_DEPLOYMENT_TARGET: "11.0"
        run: |
          rustup update stable
          cargo build --release --locked --package watertable --bin watertable
          PROGRAM=target/release/watertable deploy/package wheel npm
      - name: Install the packages, and run the guide with them
        run: tests/run --program target/dist/watertable packages manual/in_tests
      - name: Pack the program
        run: tar --create --gzip --file "target/dist/watertable-$(uname -s)-$(uname -m).tgz" --directory target/dist watertable
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: |
            target/dist/*.whl
            target/dist/*.tgz

  release:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: gh release create "$GITHUB_REF_NAME" --draft --repo "$GITHUB_REPOSITORY" ./*.whl ./*.tgz
        env:
          GH_TOKEN: ${{ github.token }}
